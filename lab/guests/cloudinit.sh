# shellcheck shell=sh
# Installs the emulated cloud-init in a guest's root file system, and prepares the first boot of a new instance.
set -eu
instance_id=$1 apt_lock_s=$2 is_first_boot=$3
template=/etc/cloud/templates/hosts.debian.tmpl id_file=/var/lib/cloud/instance-id units=/etc/systemd/system
mkdir -p /etc/cloud/templates /etc/cloud/cloud.cfg.d /var/lib/cloud
mkdir -p $units/sysinit.target.wants $units/multi-user.target.wants
[ -e $template ] || cat > $template <<'EOF'
127.0.1.1 $fqdn $hostname
127.0.0.1 localhost
::1 localhost ip6-localhost ip6-loopback
EOF

# `final` locks apt like an upgrade; `status` reports whether that is done. The file `new` exists during the first boot
# of an instance, and contains for how many seconds apt is locked.
cat > /usr/bin/cloud-init <<'EOF'
#!/usr/bin/python3
import fcntl, pathlib, sys, time

new = pathlib.Path("/var/lib/cloud/new")
if sys.argv[1] == "final":
    locks = [open(f"/var/lib/{name}", "w") for name in ("dpkg/lock-frontend", "dpkg/lock", "apt/lists/lock")]
    for lock in locks:
        fcntl.lockf(lock, fcntl.LOCK_EX)
    time.sleep(float(new.read_text() or 0))  # a power cut may have emptied it
    new.unlink()
else:
    while new.exists() and "--wait" in sys.argv:
        time.sleep(0.2)
    print("status:", "running" if new.exists() else "done")
EOF
chmod 755 /usr/bin/cloud-init

cat > $units/cloud-init.service <<'EOF'
[Unit]
DefaultDependencies=no
After=local-fs.target
Before=sysinit.target
[Service]
Type=oneshot
ExecStart=/bin/sh -c 'sed "s/[$$]fqdn/%H/g; s/[$$]hostname/%H/g" /etc/cloud/templates/hosts.debian.tmpl > /etc/hosts'
EOF
cat > $units/cloud-final.service <<'EOF'
[Unit]
After=multi-user.target
ConditionPathExists=/var/lib/cloud/new
[Service]
Type=oneshot
ExecStart=/usr/bin/cloud-init final
EOF
ln -sf ../cloud-init.service $units/sysinit.target.wants/cloud-init.service
ln -sf ../cloud-final.service $units/multi-user.target.wants/cloud-final.service

# A power cut may have undone the first boot. If it has only emptied its files, they stay empty: cloud-init notes
# what it has done by the names of files. A disk with host keys and no id comes from an older version of the lab.
if [ "$is_first_boot" = True ] || [ ! -e /etc/ssh/ssh_host_ed25519_key ] ||
    { [ -s $id_file ] && [ "$(cat $id_file)" != "$instance_id" ]; }; then
    grep -qrs '^ssh_deletekeys: false' /etc/cloud/cloud.cfg.d || rm -f /etc/ssh/ssh_host_*
    if [ -x /usr/bin/ssh-keygen ]; then ssh-keygen -A; fi
    echo "$apt_lock_s" > /var/lib/cloud/new
fi
grep -qsx "$instance_id" $id_file || echo "$instance_id" > $id_file
