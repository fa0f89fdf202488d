/**
 * A virtual machine may give memory that is free for some seconds back to its host. Who gets such a page next waits for the host, five
 * times as long as it takes to fill it: a write to tmpfs had 0.2 to 0.4 GB/s so, and 1.8 right after another. Whether that happens to a
 * measurement is luck, and says nothing of what is measured.
 */
import { closeSync, openSync, rmSync, writeSync } from "node:fs";

const piece = Buffer.alloc(1024 * 1024, 1);

/** Uses so many bytes of memory and frees them: they are the next that the kernel hands out. Before ours and the peer's alike. */
export function warmMemory(bytes: number): void {
  const path = `/dev/shm/weir-bench-warm-${String(process.pid)}`;
  const file = openSync(path, "wx");
  rmSync(path);
  try {
    for (let at = 0; at < bytes; at += piece.length) writeSync(file, piece);
  } finally {
    closeSync(file);
  }
}
