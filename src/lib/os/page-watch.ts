/**
 * Finds out which pages of a file have stayed in memory. The kernel removes an evicted page from all
 * mappings, and does not map it again when somebody else reloads it. mincore(2) and cachestat(2)
 * cannot tell such a page from the original. Sources: proc_pid_pagemap(5) and madvise(2).
 *
 * Invariant: only `add` maps pages. The mapping is never accessed, so a bad disk causes no SIGBUS.
 */
import { readFileSync } from "node:fs";
import { open } from "node:fs/promises";
import { endianness } from "node:os";
import { mapFlag, type MemoryMaps, memoryMaps, protection } from "./memory-maps.ts";

const populateRead = 22;
/** The resolution at which missing pages are reported. */
const pieceBytes = 512 * 1024;
/** Bounds how long one system call locks the address space. */
const stepBytes = 256 * 1024 * 1024;

export interface Span {
  readonly from: number;
  readonly to: number;
}

/** The resident file pages before the first watch, which are those of the program. */
let programBytes: number | undefined;

function residentFileBytes(): number {
  return 1024 * Number(/RssFile:\s*(\d+)/.exec(readFileSync("/proc/self/status", "latin1"))![1]);
}

/** Returns the resident size of this process without watched pages, which are only page cache. */
export function residentBytes(): number {
  const watched = programBytes === undefined ? 0 : residentFileBytes() - programBytes;
  return Math.max(0, process.memoryUsage.rss() - Math.max(0, watched));
}

export class PageWatch {
  readonly #calls: MemoryMaps;
  readonly #address: number;
  readonly #size: number;
  #adding: Promise<unknown> = Promise.resolve();
  #isClosed = false;

  private constructor(calls: MemoryMaps, address: number, size: number) {
    this.#calls = calls;
    this.#address = address;
    this.#size = size;
  }

  /** Watches no pages yet. The descriptor may then be closed. Returns undefined if unsupported. */
  static async open(descriptor: number, size: number): Promise<PageWatch | undefined> {
    const calls = await memoryMaps();
    if (calls === undefined || endianness() !== "LE") return undefined;
    programBytes ??= residentFileBytes();
    const address = await calls.mmap(0, size, protection.none, mapFlag.shared, descriptor, 0);
    return address === -1 ? undefined : new PageWatch(calls, address, size);
  }

  /** Loads and watches a span that starts at a page. Pages that cannot be loaded stay missing. */
  async add({ from, to }: Span): Promise<void> {
    const { mprotect, madvise } = this.#calls;
    const range = [this.#address + from, to - from];
    await (this.#adding = this.#adding.then(async () => {
      // A fault also maps nearby pages, but none with another protection.
      if (this.#isClosed || (await mprotect(...range, protection.read)) !== 0) return;
      await madvise(...range, populateRead);
      if ((await mprotect(...range, protection.none)) !== 0) this.close();
    }));
  }

  /**
   * Returns spans that cover the pages which were never added, or have left memory since.
   * @throws the system error if the page map cannot be read
   */
  async missing(): Promise<Span[]> {
    const { pageBytes } = this.#calls;
    const spans: Span[] = [];
    const entries = Buffer.alloc(8 * Math.ceil(Math.min(stepBytes, this.#size) / pageBytes));
    const pageMap = await open("/proc/self/pagemap");
    try {
      for (let start = 0; start < this.#size; start += stepBytes) {
        const length = 8 * Math.ceil(Math.min(stepBytes, this.#size - start) / pageBytes);
        await pageMap.read(entries.fill(0), 0, length, 8 * ((this.#address + start) / pageBytes));
        for (let at = 0; at < length; at += 8) {
          // Bit 63 means that the page is present.
          if (entries[at + 7]! >= 0x80) continue;
          const from = start + pieceBytes * Math.floor(((at / 8) * pageBytes) / pieceBytes);
          if (spans.at(-1)?.from !== from)
            spans.push({ from, to: Math.min(this.#size, from + pieceBytes) });
        }
      }
    } finally {
      await pageMap.close();
    }
    // The addresses may belong to another mapping by now.
    return this.#isClosed ? [{ from: 0, to: this.#size }] : spans;
  }

  /** Unmaps the file in the background. Until then, deleting it frees no space. */
  close(): void {
    if (this.#isClosed) return;
    this.#isClosed = true;
    const unmap = async () => {
      for (let at = 0; at < this.#size; at += stepBytes)
        await this.#calls.munmap(this.#address + at, Math.min(stepBytes, this.#size - at));
    };
    this.#adding.then(unmap, unmap).catch(() => undefined);
  }
}
