# shellcheck shell=sh
# Boots the NAS in its new namespaces. `guest_roots` is the folder with the mount points of the guests' root disks.
set -e
system=$1 disk=$2 pool=$3 config=$4 guest_roots=$5
# A new namespace has copies of those mounts, and a guest neither stops nor starts while its disk is mounted anywhere.
for root in "$guest_roots"/*; do ! mountpoint -q "$root" || umount --lazy "$root"; done
mount --bind "$system" "$system"
cd "$system"
for folder in mnt run tmp var/lib/nfs; do mount -t tmpfs tmpfs $folder; done
mkdir -p ".$pool" run/ganesha run/rpcbind var/lib/nfs/ganesha
mount --bind "$disk" ".$pool"
mount --rbind /dev dev
mount -t proc proc proc
cp "$config" run/ganesha.conf
exec chroot . sh -c 'rpcbind && exec ganesha.nfsd -F -L STDERR -f /run/ganesha.conf'
