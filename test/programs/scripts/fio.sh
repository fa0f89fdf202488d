# Data is written in all patterns, by 1 to 64 processes, and verified.
if [ "$SHORT" ]; then jobs=4 size=256k; else jobs='1 4 16 64' size=4m; fi
verified() {
  fio --name=v --directory=. --size=$size --verify=crc32c --verify_fatal=1 --group_reporting --minimal "$@" >"$BESIDE/log" 2>&1 || {
    echo "fio $*"
    cat "$BESIDE/log"
    exit 1
  }
  rm -f v.*
}
for pattern in write randwrite readwrite randrw; do
  for count in $jobs; do
    verified --rw=$pattern --numjobs="$count" --bsrange=4k-64k --ioengine=psync --fsync=32
  done
done
verified --rw=randrw --numjobs=4 --bs=4k --ioengine=mmap
verified --rw=randrw --numjobs=4 --bs=4k --ioengine=psync --direct=1
[ "$SHORT" ] || verified --rw=randwrite --numjobs=2 --bs=16k --ioengine=libaio --iodepth=8
