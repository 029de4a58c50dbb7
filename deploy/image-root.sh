#!/bin/sh
# Creates the root directory of the container image: the stripped binary, the few libraries that it is linked to, and a
# user that is not root. The symbols go to highwater.debug, beside that directory.
#   deploy/image-root.sh target/release/highwater target/image
set -eu
binary=$1 root=$2
rm -rf "$root"
mkdir -p "$root/etc" "$root/data" "$root/tmp"
symbols=$(dirname "$root")/highwater.debug
objcopy --only-keep-debug "$binary" "$symbols"
objcopy --strip-all --add-gnu-debuglink="$symbols" "$binary" "$root/highwater"
chmod 755 "$root/highwater"
# The loader and the libraries, where the binary looks for them.
ldd "$binary" | awk '$2 == "=>" && $3 ~ /^\// { print $3 } $1 ~ /^\// { print $1 }' | while read -r library; do
  mkdir -p "$root$(dirname "$library")"
  cp -L "$library" "$root$library"
done
echo 'highwater:x:65532:65532:highwater:/data:/highwater' > "$root/etc/passwd"
echo 'highwater:x:65532:' > "$root/etc/group"
echo 'hosts: files dns' > "$root/etc/nsswitch.conf"
# The public CAs, for object stores and identity providers.
for cas in /etc/ssl/certs/ca-certificates.crt /etc/pki/tls/certs/ca-bundle.crt; do
  [ ! -f "$cas" ] || install -D -m 644 "$cas" "$root/etc/ssl/certs/ca-certificates.crt"
done
[ -d "$root/etc/ssl" ] || echo "warning: this machine has no bundle of CAs, so the image has none" >&2
