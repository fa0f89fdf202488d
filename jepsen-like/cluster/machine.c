/*
 * A preloaded library that simulates clock offset and drift, slow disks and snapshot corruption.
 * Its settings are in a memory-mapped file, so they can change at run time (machine.ts).
 */
#define _GNU_SOURCE
#include <dlfcn.h>
#include <fcntl.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mman.h>
#include <sys/time.h>
#include <sys/uio.h>
#include <time.h>
#include <unistd.h>

struct state {
  /* Offset of the wall clock. */
  int64_t offset_ms;
  int64_t sync_delay_ms;
  int64_t snapshot_damage;
  /* Drift of all clocks since `since_ns` (real monotonic time), on top of `gained_ns`. */
  int64_t drift_ppm;
  int64_t since_ns;
  int64_t gained_ns;
};

/* Double buffered: a state becomes current only once it is fully written. */
struct machine {
  int64_t present;
  struct state states[2];
};

static const struct machine as_it_is;
static volatile const struct machine *machine = &as_it_is;

static int (*real_clock_gettime)(clockid_t, struct timespec *);

[[gnu::constructor]] static void begin() {
  const char *path = getenv("WEIR_JEPSEN_MACHINE");
  int file = path == nullptr ? -1 : open(path, O_RDONLY | O_CLOEXEC);
  if (file < 0) return;
  void *mapped = mmap(nullptr, sizeof *machine, PROT_READ, MAP_SHARED, file, 0);
  if (mapped != MAP_FAILED) machine = mapped;
  close(file);
}

static volatile const struct state *present() {
  return &machine->states[machine->present & 1];
}

/* Clocks */

constexpr int64_t second_ns = 1000000000;

static int64_t ns_of(const struct timespec *time) {
  return time->tv_sec * second_ns + time->tv_nsec;
}

int clock_gettime(clockid_t clock, struct timespec *now) {
  /* Other libraries' constructors may read the clock before ours has run. */
  if (real_clock_gettime == nullptr) real_clock_gettime = dlsym(RTLD_NEXT, "clock_gettime");
  int status = real_clock_gettime(clock, now);
  bool is_cpu_time = clock == CLOCK_PROCESS_CPUTIME_ID || clock == CLOCK_THREAD_CPUTIME_ID;
  if (status != 0 || is_cpu_time || clock < 0) return status;
  volatile const struct state *state = present();
  int64_t ns = ns_of(now) + state->gained_ns;
  if (state->drift_ppm != 0) {
    struct timespec real;
    real_clock_gettime(CLOCK_MONOTONIC, &real);
    ns += (ns_of(&real) - state->since_ns) / 1000 * state->drift_ppm / 1000;
  }
  if (clock == CLOCK_REALTIME || clock == CLOCK_REALTIME_COARSE) ns += state->offset_ms * 1000000;
  now->tv_sec = ns / second_ns;
  now->tv_nsec = ns % second_ns;
  return 0;
}

int gettimeofday(struct timeval *restrict now, void *restrict) {
  struct timespec exact;
  int status = clock_gettime(CLOCK_REALTIME, &exact);
  now->tv_sec = exact.tv_sec;
  now->tv_usec = exact.tv_nsec / 1000;
  return status;
}

time_t time(time_t *now) {
  struct timespec exact;
  clock_gettime(CLOCK_REALTIME, &exact);
  if (now != nullptr) *now = exact.tv_sec;
  return exact.tv_sec;
}

/* Disk: delays both explicit syncs and synchronous writes. */

static void wait_for_disk() {
  int64_t ms = present()->sync_delay_ms;
  struct timespec left = {ms / 1000, ms % 1000 * 1000000};
  while (ms > 0 && nanosleep(&left, &left) != 0) continue;
}

static void wait_if_synchronous(int file) {
  if (present()->sync_delay_ms == 0) return;
  int flags = fcntl(file, F_GETFL);
  if (flags >= 0 && (flags & O_DSYNC) != 0) wait_for_disk();
}

/* Returns the corruption to apply, which is 0 except for the first write to a snapshot. */
static int64_t damage_of(int file) {
  static bool is_done;
  int64_t damage = present()->snapshot_damage;
  if (damage == 0 || is_done) return 0;
  char link[32], path[4096] = "";
  snprintf(link, sizeof link, "/proc/self/fd/%d", file);
  if (readlink(link, path, sizeof path - 1) < 0 || strstr(path, "/snapshot.part") == nullptr) return 0;
  is_done = true;
  return damage;
}

#define REAL(name) \
  static typeof(name) *real; \
  if (real == nullptr) real = (typeof(name) *)dlsym(RTLD_NEXT, #name)

int fsync(int file) {
  REAL(fsync);
  wait_for_disk();
  return real(file);
}

int fdatasync(int file) {
  REAL(fdatasync);
  wait_for_disk();
  return real(file);
}

ssize_t write(int file, const void *bytes, size_t size) {
  REAL(write);
  wait_if_synchronous(file);
  return real(file, bytes, size);
}

ssize_t writev(int file, const struct iovec *parts, int count) {
  REAL(writev);
  wait_if_synchronous(file);
  return real(file, parts, count);
}

ssize_t pwrite(int file, const void *bytes, size_t size, off_t at) {
  REAL(pwrite);
  wait_if_synchronous(file);
  return real(file, bytes, size, at);
}

ssize_t pwrite64(int file, const void *bytes, size_t size, off64_t at) {
  REAL(pwrite64);
  wait_if_synchronous(file);
  int64_t damage = size == 0 ? 0 : damage_of(file);
  if (damage == 0) return real(file, bytes, size, at);
  size_t place = damage / 16 % size;
  if (damage % 2 == 0) return real(file, bytes, place, at) < 0 ? -1 : (ssize_t)size;
  ssize_t written = real(file, bytes, size, at);
  char flipped = ((const char *)bytes)[place] ^ 1 << damage / 2 % 8;
  real(file, &flipped, 1, at + place);
  return written;
}

ssize_t pwritev(int file, const struct iovec *parts, int count, off_t at) {
  REAL(pwritev);
  wait_if_synchronous(file);
  return real(file, parts, count, at);
}

ssize_t pwritev64(int file, const struct iovec *parts, int count, off64_t at) {
  REAL(pwritev64);
  wait_if_synchronous(file);
  return real(file, parts, count, at);
}
