# Does what each line of its input says, in the directory where it is, and prints the line with what came of it: "ok", what was
# asked for, or the name of the error. A line is `[@UID:GID[,GID...]] [changes PATH...:] CALL ARGUMENT...`; with `changes` it says
# which times of these paths have moved, of m(odification) and c(hange). In names {N} stands for N letters.
use strict;
use warnings;
use Config;
use Errno;
use Fcntl qw(:DEFAULT :mode);
use POSIX ();
use Time::HiRes ();

my $isArm = $Config{archname} =~ /aarch64/;
my %number = $isArm
  ? (open => 56, mkdir => 34, mknod => 33, chown => 54, unlink => 35, rename => 276, link => 37, symlink => 36, chmod => 53,
    utime => 88, truncate => 45)
  : (open => 257, mkdir => 258, mknod => 259, chown => 260, unlink => 263, rename => 316, link => 265, symlink => 266,
    chmod => 268, utime => 280, truncate => 76);
my ($here, $noFollow, $removeDirectory) = (-100, 0x100, 0x200);
my %flag = (
  RDONLY => O_RDONLY, WRONLY => O_WRONLY, RDWR => O_RDWR, CREAT => O_CREAT, EXCL => O_EXCL, TRUNC => O_TRUNC, APPEND => O_APPEND,
  NONBLOCK => O_NONBLOCK, NOFOLLOW => O_NOFOLLOW, DIRECTORY => O_DIRECTORY,
);
my %type = (file => S_IFREG, fifo => S_IFIFO, socket => S_IFSOCK, char => S_IFCHR, block => S_IFBLK, directory => S_IFDIR);
my %name = reverse map { $_ => Errno->can($_)->() } grep { !/^E(WOULDBLOCK|OPNOTSUPP|DEADLOCK)$/ } keys %!;

sub call { my ($name, @arguments) = @_; syscall($number{$name}, @arguments) }

sub opened {
  my ($path, $flags, $mode) = @_;
  my $bits = 0;
  $bits |= $flag{$_} // die "$_?" for split /\|/, $flags;
  return call(open => $here, $path, $bits, oct($mode // 0));
}

# utimensat(2) takes seconds and nanoseconds, or UTIME_NOW and UTIME_OMIT in the place of these.
sub time_ { $_[0] eq "now" ? (0, (1 << 30) - 1) : $_[0] eq "omit" ? (0, (1 << 30) - 2) : (split /\./, "$_[0].0")[0, 1] }

my %do = (
  open => sub { my $descriptor = opened(@_); $descriptor < 0 ? -1 : POSIX::close($descriptor) ? 0 : -1 },
  write => sub {
    my ($path, $flags, $text) = @_;
    my $descriptor = opened($path, $flags);
    return -1 if $descriptor < 0;
    my $done = POSIX::write($descriptor, $text, length $text);
    POSIX::close($descriptor) && defined $done ? 0 : -1;
  },
  mkdir => sub { call(mkdir => $here, $_[0], oct $_[1]) },
  rmdir => sub { call(unlink => $here, $_[0], $removeDirectory) },
  unlink => sub { call(unlink => $here, $_[0], 0) },
  rename => sub { call(rename => $here, $_[0], $here, $_[1], 0 + ($_[2] // 0)) },
  link => sub { call(link => $here, $_[0], $here, $_[1], 0) },
  symlink => sub { call(symlink => $_[0], $here, $_[1]) },
  mknod => sub { call(mknod => $here, $_[0], $type{$_[1]} | oct $_[2], 0 + ($_[3] // 0)) },
  chmod => sub { call(chmod => $here, $_[0], oct $_[1]) },
  chown => sub { call(chown => $here, $_[0], 0 + $_[1], 0 + $_[2], 0) },
  lchown => sub { call(chown => $here, $_[0], 0 + $_[1], 0 + $_[2], $noFollow) },
  truncate => sub { call(truncate => $_[0], 0 + $_[1]) },
  utime => sub { call(utime => $here, $_[0], pack("q4", time_($_[1]), time_($_[2])), 0) },
  umask => sub { umask oct $_[0]; 0 },
  stat => sub {
    my @of = lstat $_[0] or return -1;
    my ($type) = grep { S_IFMT($of[2]) == $type{$_} } keys %type;
    join " ", $type // "symlink", sprintf("%o", S_IMODE($of[2])), @of[4, 5], ($type // "") eq "directory" ? () : @of[3, 7];
  },
  times => sub { my @of = Time::HiRes::stat($_[0]) or return -1; join " ", @of[8, 9] },
  # Opens a program to write that runs.
  busy => sub {
    my ($path, @call) = @_;
    my $pid = fork // die;
    if ($pid == 0) { exec {"./$path"} "sleep", 60 or POSIX::_exit(1) }
    for (1 .. 1000) {
      last if (readlink("/proc/$pid/exe") // "") =~ /\Q$path\E$/;
      select undef, undef, undef, 0.01;
    }
    my $came = outcome(@call);
    kill KILL => $pid;
    waitpid $pid, 0;
    $came;
  },
);

sub outcome {
  my ($what, @arguments) = @_;
  my $came = ($do{$what} // die "$what?")->(@arguments);
  return $came eq "-1" ? $name{$! + 0} // "$!" : $came eq "0" ? "ok" : $came;
}

sub changed { [Time::HiRes::lstat($_[0])] }

while (my $line = <STDIN>) {
  chomp $line;
  next if $line =~ /^\s*(#|$)/;
  my $rest = $line =~ s/\{(\d+)\}/"n" x $1/ger;
  my ($uid, $groups) = $rest =~ s/^@(\d+):([\d,]+) // ? ($1, $2) : (0, 0);
  my @watched = $rest =~ s/^changes ([^:]*): // ? split(/ /, $1) : ();
  # Clocks of file systems move in steps of some milliseconds.
  select undef, undef, undef, 0.02 if @watched;
  my @before = map { changed($_) } @watched;
  my ($own) = split /,/, $groups;
  $) = join " ", $own, split /,/, $groups;
  $> = $uid;
  my $came = outcome(split / /, $rest);
  $> = 0;
  $) = "0 0";
  for my $i (0 .. $#watched) {
    my ($was, $is) = ($before[$i], changed($watched[$i]));
    my $moved = join "", map { ($was->[$$_[1]] // "") eq ($is->[$$_[1]] // "") ? () : $$_[0] } ["m", 9], ["c", 10];
    $came .= " $watched[$i]:$moved";
  }
  print "$line => $came\n";
}
