/**
 * A virtual machine may return free memory to its host. Faulting those pages back in is several
 * times slower than writing them, which adds noise to measurements.
 */
import { closeSync, openSync, rmSync, writeSync } from "node:fs";

const piece = Buffer.alloc(1024 * 1024, 1);

/** Touches and frees memory that the kernel will reuse next. Call it for Weir and peer alike. */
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
