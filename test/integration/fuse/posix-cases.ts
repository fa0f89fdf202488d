/**
 * POSIX and Linux metadata cases for posix.pl, modelled on pjdfstest. Each call must give the same
 * result on a mount and in a local directory. User 15001 is in groups 15001 and 15010; user 15002
 * is only in group 15002.
 */
const ann = "@15001:15001,15010";
const bob = "@15002:15002";

/** Calls that must fail with EROFS. They assume a file `f` and an empty directory `d`. */
export const readOnlyCases = `
open f WRONLY
open f RDWR
open f RDONLY|TRUNC
open new CREAT|WRONLY 0644
mkdir new 0755
mknod new fifo 0644
symlink x new
link f new
rename f new
rename d new
unlink f
rmdir d
chmod f 0600
chmod d 0700
chown f 1 1
lchown f 1 1
truncate f 0
truncate f 100
utime f now now
utime f 1 1
`;

export const posixCases = `
umask 0

# Names and ways
mkdir d 0755
open f CREAT|WRONLY 0644
stat f
open {255} CREAT|WRONLY 0644
open {256} CREAT|WRONLY 0644
mkdir {256} 0755
mkdir f/below 0755
unlink f/below
rename f/below x
rename f f/below
link f {256}
symlink target {256}
mknod {256} fifo 0644
stat {256}
truncate {256} 1
chmod {256} 0644
symlink loop loop
symlink two one
symlink one two
open loop RDONLY
open one CREAT|WRONLY 0644
chmod loop 0644
chown loop 0 0
lchown loop 15001 15001
stat loop
truncate loop 0
mkdir loop/x 0755
link f loop/x
rename f loop/x
unlink loop/x
unlink one
unlink two
unlink missing
rmdir missing
rename missing x
link missing x
chmod missing 0644
chown missing 0 0
truncate missing 0
utime missing now now
mkdir missing/x 0755
symlink x missing/x

# open
open f CREAT|EXCL|WRONLY 0644
open d WRONLY
open d CREAT|RDONLY 0644
open d RDONLY|TRUNC
open f RDONLY|DIRECTORY
symlink f to-file
symlink nowhere dangling
open to-file RDONLY|NOFOLLOW
open to-file CREAT|EXCL|WRONLY 0644
open dangling RDONLY
open dangling CREAT|EXCL|WRONLY 0644
open dangling CREAT|WRONLY 0640
stat nowhere
mknod pipe fifo 0644
open pipe WRONLY|NONBLOCK
mknod door socket 0644
open door RDONLY
open made CREAT|RDWR 07777
stat made
umask 077
open masked CREAT|WRONLY 0666
stat masked
mkdir masked-d 0777
stat masked-d
umask 0
write f WRONLY text
changes f: open f WRONLY|TRUNC
changes f: open f RDONLY
changes f: write f WRONLY|APPEND more
changes d: open d/new CREAT|WRONLY 0644
changes d d/new: open d/new CREAT|WRONLY 0644
stat d/new

# Who may open and search
mkdir open 0777
mkdir closed 0700
open closed/f CREAT|WRONLY 0666
${ann} open closed/f RDONLY
${ann} stat closed/f
${ann} open f WRONLY
${ann} open f RDONLY|TRUNC
${ann} open f RDONLY
${ann} open d/x CREAT|WRONLY 0644
${ann} open open/ann CREAT|WRONLY 0600
stat open/ann
${bob} open open/ann RDONLY
${bob} open open/ann WRONLY
open group CREAT|WRONLY 0060
chown group 0 15010
${ann} open group RDWR
${bob} open group RDONLY
open others CREAT|WRONLY 0606
chown others 0 15010
${ann} open others RDONLY
${bob} open others RDWR
open owners CREAT|WRONLY 0077
chown owners 15001 0
${ann} open owners RDONLY
${bob} open owners RDONLY
${ann} open open/unwritable CREAT|RDWR 0444
${ann} open open/unwritable WRONLY
mkdir unsearched 0666
open unsearched/f CREAT|WRONLY 0666
${ann} open unsearched/f RDONLY
${ann} open unsearched/new CREAT|WRONLY 0666

# mkdir and rmdir
mkdir d 0755
mkdir f 0755
mkdir to-file 0755
mkdir dangling 0755
${ann} mkdir d/x 0755
changes d: mkdir d/sub 0751
stat d/sub
mkdir sticky-set 01777
stat sticky-set
rmdir d
rmdir f
rmdir to-file
rmdir d/sub/.
rmdir d/sub/..
${ann} rmdir d/sub
changes d: rmdir d/sub
mkdir shared 0777
chown shared 0 15010
chmod shared 02777
${ann} mkdir shared/sub 0755
stat shared/sub
${ann} open shared/f CREAT|WRONLY 0644
stat shared/f
${bob} open shared/runs CREAT|WRONLY 02755
stat shared/runs

# unlink
unlink d
${ann} unlink f
${ann} unlink closed/f
link f second
changes f d: unlink second
mkdir sticky 01777
${ann} open sticky/ann CREAT|WRONLY 0666
${ann} mkdir sticky/ann-d 0777
${bob} unlink sticky/ann
${bob} rmdir sticky/ann-d
${bob} rename sticky/ann sticky/x
${bob} rename sticky/ann open/x
${bob} open sticky/bob CREAT|WRONLY 0666
${bob} rename sticky/bob sticky/ann
${bob} rename sticky/bob open/bob
${bob} rename open/bob sticky/bob
${ann} unlink sticky/ann
chown sticky 15001 15001
${ann} unlink sticky/bob
${ann} rmdir sticky/ann-d

# link
link f f
link f d
link d x
link f dangling
changes f d: link f d/link
stat f
link to-file to-file-too
stat to-file-too
${ann} link f open/x
${ann} link open/ann d/x
${ann} link open/ann open/ann-too
${bob} link open/ann open/x
link pipe pipe-too
stat pipe-too
unlink pipe-too

# symlink
symlink x f
symlink x d
symlink {255} to-long
stat to-long
changes d: symlink x d/to-x
${ann} symlink x d/y
${ann} symlink x open/to-x
stat open/to-x

# mknod
${ann} mknod open/null char 0666 259
${ann} mknod open/disk block 0666 259
${ann} mknod open/pipe fifo 0620
stat open/pipe
mknod f fifo 0644
mknod d fifo 0644
mknod dangling fifo 0644
mknod plain file 0640
stat plain
mknod directory directory 0755
mknod null char 0666 259
stat null
${ann} mknod d/x fifo 0644
changes d: mknod d/pipe fifo 0644

# rename
mkdir from 0755
mkdir to 0755
open from/f CREAT|WRONLY 0644
open to/f CREAT|WRONLY 0600
mkdir from/d 0755
mkdir to/full 0755
open to/full/x CREAT|WRONLY 0644
rename from/f from/d
rename from/d from/f
rename from/d to/full
rename from from/d/x
rename from from
rename from/. x
rename from/f .
rename from/f from/f/
rename to/f to/g 1
rename to/g from/f 1
rename to/g from/f 2
stat to/g
stat from/f
rename to/g missing 2
changes from to from/f: rename from/f to/f
changes to to/f: rename to/f to/g
link to/g to/h
rename to/g to/h
stat to/g
changes from to from/d: rename from/d to/d
rename to/d to/e
mkdir to/empty 0755
rename to/e to/empty
${ann} rename f open/f
${ann} rename open/ann d/ann
mkdir open/roots 0755
${ann} rename open/roots open/roots-too
${ann} rename open/roots-too sticky/roots
${ann} mkdir open/anns 0755
${bob} rename open/anns open/bobs
${bob} rename open/bobs sticky/bobs
stat to

# chmod
changes f: chmod f 0111
changes f: chmod f 0111
chmod f 06755
stat f
chmod to-file 0640
stat f
${ann} chmod f 0777
${ann} chmod open/ann 0640
stat open/ann
${ann} open open/set CREAT|WRONLY 0755
chown open/set 15001 15002
${ann} chmod open/set 06755
stat open/set
chown open/set 15001 15010
${ann} chmod open/set 06755
stat open/set
${ann} chmod open/set 01755
stat open/set
chmod d 01755
stat d
chmod d 0755

# chown
changes f: chown f 15001 15002
stat f
chown f 0 0
${ann} chown f 15001 15001
${ann} chown open/ann 0 -1
${ann} chown open/ann 15002 -1
${ann} chown open/ann 15001 15001
${ann} chown open/ann -1 15010
${ann} chown open/ann -1 15002
${bob} chown open/ann -1 15002
stat open/ann
${ann} chmod open/set 06755
${ann} chown open/set -1 15001
stat open/set
chown open/set 15001 15010
chmod open/set 06755
chown open/set 15001 15001
stat open/set
chmod open/set 02745
chown open/set 15001 15010
stat open/set
${ann} lchown open/to-x -1 15010
stat open/to-x
${bob} lchown open/to-x -1 15002
mkdir open/set-d 0755
chown open/set-d 15001 15010
${ann} chmod open/set-d 02755
${ann} chown open/set-d -1 15001
stat open/set-d

# What is written loses the rights of others
chmod open/set 06777
${bob} write open/set WRONLY text
stat open/set
chmod open/set 06777
${bob} truncate open/set 1
stat open/set
chmod open/set 06777
${bob} open open/set WRONLY|TRUNC
stat open/set
chmod open/set 06777
write open/set WRONLY text
stat open/set

# truncate
changes f: truncate f 1234
changes f: truncate f 1234
changes f: truncate f 5
stat f
truncate f -1
truncate d 0
truncate to-file 3
stat f
truncate dangling/x 0
truncate door 0
${ann} truncate f 0
${ann} truncate closed/f 0

# utimensat
utime f 1000000000.500000000 1234567890.250000000
times f
changes f: utime f omit 5
times f
changes f: utime f 7 omit
times f
changes f: utime f omit omit
changes f: utime f now now
utime f -1 -1
times f
utime f 1 4294967296
times f
utime f 1.2000000000 1
chmod f 0666
${ann} utime f now now
${ann} utime f 1 1
${ann} utime f omit omit
${ann} utime f now omit
chmod f 0644
${ann} utime f now now
${ann} utime open/ann 1 1
times open/ann

# What is refused leaves the times as they are
${ann} changes d d/new: unlink d/new
${ann} changes f: chmod f 0777
${ann} changes f: chown f 15001 15001
${ann} changes f: truncate f 0
${ann} changes f: open f WRONLY|TRUNC
changes d f: link f d/new
changes d: mkdir d/new 0755
changes d: symlink x d/new
changes d: mknod d/new fifo 0644
changes from to: rename from/missing to/x
changes to: rmdir to/full

# A program that runs
busy program open program WRONLY
busy program open program RDONLY
busy program truncate program 0
busy program unlink program
`;
