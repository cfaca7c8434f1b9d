# shellcheck shell=sh
# Every $1 seconds, prints one line: processor time in microseconds (also in a container), the number of processors, and
# the threads of the programs $2 that run or wait for a processor or a disk (ps(1), states R and D). Then the quota and
# the period of a container's CPU limit.
limit=$(cat /sys/fs/cgroup/cpu.max /sys/fs/cgroup/cpu/cpu.cfs_quota_us /sys/fs/cgroup/cpu/cpu.cfs_period_us 2> /dev/null)
while sleep "$1"; do
    used=$(sed -n 's/^usage_usec //p' /sys/fs/cgroup/cpu.stat /sys/fs/cgroup/unified/cpu.stat 2> /dev/null)
    # shellcheck disable=SC2009 # pgrep counts no threads by state
    busy=$(ps -L -C "$2" -o state= | grep -c '[RD]')
    # shellcheck disable=SC2086 # without quotes, several lines become one
    echo $used "$(nproc)" "$busy" $limit
done
