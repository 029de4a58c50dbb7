#!/usr/bin/env bash
# Runs a server under deploy/systemd/highwater.service, with all its restrictions. A systemd of its own is the first
# process of a container that has only that unit, its own network and no writable directory of the machine. Needs root.
#   tests/deploy/systemd.sh target/release/highwater [UNIT]
set -euo pipefail
binary=$(realpath "$1")
files=$(realpath "$(dirname "$0")/../../deploy/systemd")
unit=$(realpath "${2:-$files/highwater.service}")
skip() { echo "SKIPPED: the systemd unit is not run: $*"; exit 0; }
fail() { echo "WRONG: $*"; cat "$work/root/var/log/"*.log; exit 1; }

# Builds the container's root directory in $work, and becomes its systemd.
boot() {
  local root=$work/root
  mount --bind "$root" "$root"
  mount --bind -o ro /usr "$root/usr"
  # The machine's own units and generators are hidden, and the binary is added.
  for hidden in system system-generators; do
    [ ! -d "$root/usr/lib/systemd/$hidden" ] || mount -t tmpfs tmpfs "$root/usr/lib/systemd/$hidden"
  done
  mount -t overlay overlay -o "lowerdir=$work/bin:/usr/bin" "$root/usr/bin"
  for directory in run tmp dev; do mount -t tmpfs -o mode=755 tmpfs "$root/$directory"; done
  cp -a /dev/{null,zero,full,random,urandom,tty} "$root/dev/"
  mkdir "$root/dev/pts" "$root/dev/shm"
  mount -t devpts -o newinstance,ptmxmode=666 devpts "$root/dev/pts"
  ln -s pts/ptmx "$root/dev/ptmx"
  mount -t proc proc "$root/proc"
  mount --bind -o ro "$root/proc/sys" "$root/proc/sys"
  mount -t sysfs -o ro sysfs "$root/sys"
  mount -t cgroup2 cgroup2 "$root/sys/fs/cgroup"
  cd "$root"
  pivot_root . mnt
  umount --lazy /mnt
  exec env -i container=test /usr/lib/systemd/systemd --unit=highwater.service --log-target=null
}
if [ "${work:-}" ] && [ $$ = 1 ]; then boot; fi

[ -x /usr/lib/systemd/systemd ] || skip "systemd is not installed in /usr/lib"
namespaces=(--pid --fork --kill-child --mount --net --uts --ipc --cgroup)
unshare "${namespaces[@]}" true 2>/dev/null || skip "that needs the permission to create namespaces"
hierarchy=$(findmnt --noheadings --first-only --types cgroup2 --output TARGET) || skip "no cgroup2 is mounted"
group=$hierarchy/highwater-systemd-$$
mkdir "$group" || skip "that needs the permission to create a control group"
work=$(mktemp -d)
export work
end() {
  [ -z "${init:-}" ] || kill -KILL "$init" 2>/dev/null || true
  wait
  find "$group" -depth -type d -delete
  rm -rf --one-file-system "$work"
}
trap end EXIT

root=$work/root
units=$root/etc/systemd/system
mkdir -p "$work/bin" "$root"/{usr,run,tmp,dev,proc,sys,mnt,etc/highwater,var/{lib,log,tmp}} "$units/highwater.service.d"
for link in bin sbin lib lib64; do ln -s "usr/$link" "$root/$link"; done
install -m 755 "$binary" "$work/bin/highwater"
cp "$unit" "$units/highwater.service"
cp -L /etc/os-release /etc/ld.so.cache "$root/etc/"
touch "$root/etc/machine-id"
for target in sysinit basic network-online; do echo "[Unit]" >"$units/$target.target"; done
printf '[Service]\nStandardOutput=append:/var/log/highwater.log\n' >"$units/highwater.service.d/log.conf"
systemd-sysusers --root="$root" "$files/highwater.sysusers" 2>/dev/null
cat >"$root/etc/highwater/highwater.toml" <<'END'
[controller]
listen = "127.0.0.1:9093"
data_dir = "/var/lib/highwater/controller"
[broker]
listen = "127.0.0.1:9092"
data_dirs = ["/var/lib/highwater/broker"]
END
log=$root/var/log/highwater.log
touch "$log"

(echo $BASHPID >"$group/cgroup.procs" && exec unshare "${namespaces[@]}" "$0" "$binary" "$unit") \
  >"$root/var/log/boot.log" 2>&1 &
container=$!
eventually() {
  local deadline=$((SECONDS + 60))
  until "$@"; do
    ((SECONDS < deadline)) || fail "not within 60 s: $*"
    sleep 0.1
  done
}
has_booted() { init=$(pgrep --parent "$container"); }
has_served() { [ "$(grep -c ' serving broker=' "$log")" = "$1" ]; }
inside() { nsenter --target "$init" --all --root --wd timeout 60 "$@"; }
eventually has_booted
eventually has_served 1

server=$(inside systemctl show --value --property MainPID highwater)
status=$(inside cat "/proc/$server/status")
for restriction in 'Seccomp:\s+2' 'NoNewPrivs:\s+1' 'CapBnd:\s+0+$'; do
  grep -qE "^$restriction" <<<"$status" || fail "the server runs without $restriction"
done
# No limit of a control group is visible in the container.
bytes=$(($(awk '/^MemTotal:/ { print $2 }' /proc/meminfo) * 1024))
grep -q "may use bytes=$bytes" "$log" || fail "the server does not know that the machine has $bytes bytes"
# The kernel's version decides whether the server uses syncfs, and the boot id tells a crash from a power loss.
inside nsenter --target "$server" --mount cat /proc/sys/kernel/{osrelease,random/boot_id} >/dev/null ||
  fail "the unit hides /proc/sys from the server"

inside highwater topic create t --partitions 20 >/dev/null
echo stored | inside highwater produce t >/dev/null
inside systemctl restart highwater
grep -q 'shut down cleanly' "$log" || fail "the server has not shut down cleanly"
eventually has_served 2
[ "$(inside highwater consume t --from beginning --until-end)" = stored ] || fail "the record is lost in a restart"
! grep -iE 'ERROR|not permitted|permission denied|read-only file' "$log" || fail "the unit denies what the server needs"
echo "the server works under highwater.service"
