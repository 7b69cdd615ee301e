#!/usr/bin/env bash
# Usage: PELTON=target/debug/pelton tests/full_disk.sh [FILE_SYSTEM...]
# Runs the library (crash/full.rs) and the server on small ext4, btrfs and tmpfs file systems that
# are full, and a mapped tail, spools and a copied directory also on XFS with and without reflinks. The copy is
# also made on btrfs without copy-on-write. Without arguments, the script also runs crash/failed_writes.rs, and
# the kills and power cuts of crash/spools.rs. Mounting them needs root.
set -euo pipefail
PELTON=$(realpath "${PELTON:?name the binary: PELTON=target/debug/pelton}")
cd "$(dirname "$0")/clients"
# shellcheck source=clients/common.sh
source ./common.sh
disk=$work/disk
mkdir "$disk"
trap 'stop; umount -l "$disk" 2>/dev/null || true; rm -rf "$work"' EXIT

mount_new() { # FILE_SYSTEM
  if [[ $1 == tmpfs ]]; then
    mount -t tmpfs -o size=64m tmpfs "$disk"
    return
  fi
  rm -f "$work/image"
  case $1 in
    xfs) truncate -s 300m "$work/image" && mkfs.xfs -q -m reflink=1 "$work/image" ;;
    xfs_in_place) truncate -s 300m "$work/image" && mkfs.xfs -q -m reflink=0 "$work/image" ;;
    btrfs_in_place) truncate -s 160m "$work/image" && mkfs.btrfs -q "$work/image" ;;
    *) truncate -s 160m "$work/image" && "mkfs.$1" -q "$work/image" ;;
  esac && mount -o loop "$work/image" "$disk" && { [[ $1 != btrfs_in_place ]] || chattr +C "$disk"; }
}

fill() {
  local size
  for size in 1M 4k; do
    dd if=/dev/zero of="$disk/balloon" bs=$size oflag=append conv=notrunc status=none 2>/dev/null || true
    sync -f "$disk"
  done
}

request() { # METHOD PATH CURL_ARGUMENT...
  curl -sS --fail-with-body --max-time 60 -X "$1" "$admin/admin/v2/persistent/public/default$2" "${@:3}"
}

# Deleting a partitioned topic changes both meta.redb and server.redb.
check_server() {
  local flags=(--segment-bytes 1048576 --max-message-bytes 65536) topic
  start 2 "$disk/data" "${flags[@]}"
  for topic in kept before after; do
    request PUT "/$topic/partitions" -H 'Content-Type: application/json' -d 20
    request PUT "/$topic/subscription/s"
  done
  fill
  request DELETE /before/subscription/s
  request DELETE /before/partitions
  kill -KILL "$server"
  wait "$server" 2>/dev/null || true
  fill
  start 2 "$disk/data" "${flags[@]}"
  fill
  request DELETE /after/partitions
  ended
  fill
  start 2 "$disk/data" "${flags[@]}"
  topic=$(request GET /partitioned)
  [[ $topic == '["persistent://public/default/kept"]' ]] || { echo "FAIL the topics are $topic"; exit 1; }
  ended
}

cargo test -q --workspace --locked --test crash --no-run
if (($# == 0)); then
  echo "--- failed writes"
  # Each remount waits for the mount namespaces that have copied the disk. They cannot copy it from a private one.
  private=(unshare --mount)
  "${private[@]}" true 2>/dev/null || private=()
  timeout 10m "${private[@]}" cargo test -q --workspace --locked --test crash failed_writes:: -- --ignored --nocapture
  echo "--- crashes with spools"
  timeout 10m "${private[@]}" cargo test -q --workspace --locked --test crash spools::ext4_and_xfs -- --ignored
  set -- ext4 btrfs btrfs_in_place tmpfs xfs xfs_in_place
fi
for file_system; do
  if ! mount_new "$file_system" >"$work/mount.log" 2>&1; then
    skip "mounting $file_system" "it needs root, loop devices and mkfs: $(tail -1 "$work/mount.log")"
    continue
  fi
  echo "--- $file_system"
  tests=(full:: spools::full_disk)
  [[ $file_system != xfs* ]] || tests=(full::a_mapped_tail full::a_copy spools::full_disk)
  [[ $file_system != btrfs_in_place ]] || tests=(full::a_copy)
  PELTON_SMALL_DISK=$disk timeout 15m cargo test -q --workspace --locked --test crash -- --ignored --test-threads=1 "${tests[@]}"
  [[ $file_system == xfs* || $file_system == btrfs_in_place ]] || check_server
  umount -l "$disk"
done
