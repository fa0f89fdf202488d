/*
 * Forwards frames between two interfaces with random delays, which reorders some (network.ts).
 *
 * Usage: late INTERFACE OTHER LEAST_MS MOST_MS. Prints "ready" and runs until killed.
 */
#define _GNU_SOURCE
#include <arpa/inet.h>
#include <errno.h>
#include <linux/if_packet.h>
#include <net/ethernet.h>
#include <net/if.h>
#include <poll.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <time.h>

/* Maximum size of a segmentation-offload frame, including the kernel's header. */
constexpr int most_bytes = 65536 + 64;
constexpr int most_held = 8192;

struct frame {
  int64_t due_ns;
  int to;
  size_t size;
  char bytes[];
};

/* A min-heap ordered by due time. */
static struct frame *held[most_held + 1];
static int count;

static void exchange(int a, int b) {
  struct frame *other = held[a];
  held[a] = held[b];
  held[b] = other;
}

static void hold(struct frame *frame) {
  held[++count] = frame;
  for (int at = count; at > 1 && held[at]->due_ns < held[at / 2]->due_ns; at /= 2) {
    exchange(at, at / 2);
  }
}

static struct frame *take_first() {
  struct frame *first = held[1];
  held[1] = held[count--];
  for (int at = 1, next; (next = 2 * at) <= count; at = next) {
    if (next < count && held[next + 1]->due_ns < held[next]->due_ns) next++;
    if (held[at]->due_ns <= held[next]->due_ns) break;
    exchange(at, next);
  }
  return first;
}

static int64_t now_ns() {
  struct timespec now;
  clock_gettime(CLOCK_MONOTONIC, &now);
  return now.tv_sec * 1000000000LL + now.tv_nsec;
}

[[noreturn]] static void fail(const char *what) {
  perror(what);
  exit(1);
}

/* Captures the interface's incoming frames only. */
static int open_interface(const char *name) {
  int file = socket(AF_PACKET, SOCK_RAW, 0);
  if (file < 0) fail("socket");
  int on = 1, bytes = 8 << 20;
  /* Preserve segmentation and checksum offload information. */
  if (setsockopt(file, SOL_PACKET, PACKET_VNET_HDR, &on, sizeof on) != 0) fail("PACKET_VNET_HDR");
  if (setsockopt(file, SOL_PACKET, PACKET_IGNORE_OUTGOING, &on, sizeof on) != 0) {
    fail("PACKET_IGNORE_OUTGOING");
  }
  setsockopt(file, SOL_SOCKET, SO_RCVBUF, &bytes, sizeof bytes);
  struct sockaddr_ll address = {
    .sll_family = AF_PACKET,
    .sll_protocol = htons(ETH_P_ALL),
    .sll_ifindex = if_nametoindex(name),
  };
  if (bind(file, (struct sockaddr *)&address, sizeof address) != 0) fail(name);
  return file;
}

int main(int argc, char **argv) {
  if (argc != 5) return 64;
  int files[2] = {open_interface(argv[1]), open_interface(argv[2])};
  int64_t least_ns = atoll(argv[3]) * 1000000, most_ns = atoll(argv[4]) * 1000000;
  srandom(now_ns());
  puts("ready");
  fflush(stdout);
  static char bytes[most_bytes];
  for (;;) {
    while (count > 0 && held[1]->due_ns <= now_ns()) {
      struct frame *frame = take_first();
      /* If the interface rejects the frame, it is lost, as on a real network. */
      if (send(frame->to, frame->bytes, frame->size, 0) < 0 && errno == ENETDOWN) return 0;
      free(frame);
    }
    struct pollfd polled[2] = {{files[0], POLLIN, 0}, {files[1], POLLIN, 0}};
    int64_t left_ns = count > 0 ? held[1]->due_ns - now_ns() : 1000000000;
    if (left_ns < 0) left_ns = 0;
    struct timespec left = {left_ns / 1000000000, left_ns % 1000000000};
    if (ppoll(polled, 2, &left, nullptr) < 0) fail("ppoll");
    for (int i = 0; i < 2; i++) {
      if ((polled[i].revents & POLLIN) == 0) continue;
      ssize_t size = recv(files[i], bytes, sizeof bytes, 0);
      if (size <= 0 || count == most_held) continue;
      struct frame *frame = malloc(sizeof *frame + size);
      if (frame == nullptr) fail("malloc");
      frame->due_ns = now_ns() + least_ns + random() % (most_ns - least_ns + 1);
      frame->to = files[1 - i];
      frame->size = size;
      memcpy(frame->bytes, bytes, size);
      hold(frame);
    }
  }
}
