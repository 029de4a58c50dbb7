#!/bin/sh
# Creates the root directory of the container image: the stripped binary, a shell for health checks, the few libraries
# that they are linked to, and a user that is not root. The symbols go to highwater.debug, beside that directory.
#   deploy/image-root.sh target/release/highwater target/image
set -eu
umask 022
binary=$1 root=$2
rm -rf "$root"
mkdir -p "$root/etc" "$root/bin" "$root/opt/kafka/bin"
install -d -m 1777 "$root/tmp"
# A new volume gets the owner and the mode of its directory in the image. The Dockerfile gives these to group 0, so any
# user in that group can write.
install -d -m 775 "$root/data"
# compose.tls.yml mounts a volume for each container's certificates here, and fills them without being root.
for name in user-admin prometheus $(seq -f controller-%g 5) $(seq -f broker-%g 9); do
  install -d -m 755 "$root/export/$name"
done
# Compose files keep Kafka's data here. They also use other groups, and a tmpfs, which belongs to root.
for directory in var/lib/kafka var/lib/kafka/data tmp/kafka-logs tmp/kraft-combined-logs \
  bitnami bitnami/kafka bitnami/kafka/data var/lib/redpanda/data kafka; do
  install -d -m 1777 "$root/$directory"
done
symbols=$(dirname "$root")/highwater.debug
objcopy --only-keep-debug "$binary" "$symbols"
objcopy --strip-all --add-gnu-debuglink="$symbols" "$binary" "$root/highwater"
chmod 755 "$root/highwater"
# Copies the loader and the libraries of a program to where it looks for them.
copy_libraries() {
  ldd "$1" | awk '$2 == "=>" && $3 ~ /^\// { print $3 } $1 ~ /^\// { print $1 }' | while read -r library; do
    install -D -m 755 "$library" "$root$library"
  done
}
copy_libraries "$binary"
# Compose files that were written for Kafka run their health checks with /bin/sh and Kafka's commands.
shell=$(command -v dash) || { echo "error: the image needs a shell; install the package dash" >&2; exit 1; }
install -m 755 "$shell" "$root/bin/sh"
copy_libraries "$shell"
for licence in /usr/share/doc/dash/copyright /usr/share/licenses/dash/COPYING; do
  [ ! -f "$licence" ] || install -D -m 644 "$licence" "$root/usr/share/doc/dash/copyright"
done
[ -d "$root/usr/share/doc/dash" ] ||
  echo "warning: this machine lacks the licence of dash, so do not distribute the image" >&2
install -m 755 "$(dirname "$0")/kafka-tools.sh" "$root/bin/"
ln -s kafka-tools.sh "$root/bin/nc"
for tool in topics cluster broker-api-versions; do
  ln -s ../../../bin/kafka-tools.sh "$root/opt/kafka/bin/kafka-$tool.sh"
  # Confluent's images have the scripts without the extension.
  ln -s kafka-tools.sh "$root/bin/kafka-$tool"
done
# Docker needs an entry for `user: root`, which some Compose files for Kafka have.
printf '%s\n' 'root:x:0:0:root:/:/bin/sh' 'highwater:x:65532:65532:highwater:/data:/highwater' > "$root/etc/passwd"
printf '%s\n' 'root:x:0:' 'highwater:x:65532:' > "$root/etc/group"
echo 'hosts: files dns' > "$root/etc/nsswitch.conf"
# The public CAs, for object stores and identity providers.
for cas in /etc/ssl/certs/ca-certificates.crt /etc/pki/tls/certs/ca-bundle.crt; do
  [ ! -f "$cas" ] || install -D -m 644 "$cas" "$root/etc/ssl/certs/ca-certificates.crt"
done
[ -d "$root/etc/ssl" ] || echo "warning: this machine has no bundle of CAs, so the image has none" >&2
