/**
 * Self-describing file contents. A file is a sequence of text records, each of which names its path,
 * version and offset. Any byte that is read or found on a disk therefore shows where it belongs.
 */

export const recordBytes = 128;
const recordPattern = /<(\/[\w/-]+)#(\d+)@(\d+)>\.+\n/g;

export interface Content {
  readonly path: string;
  readonly version: number;
  /** In bytes, a multiple of `recordBytes`. */
  readonly size: number;
}

/** What a read returned: the start of some content, no bytes, or a description of anything else. */
export type Seen = Content | "empty" | { readonly garbage: string };

export function bytesOf({ path, version, size }: Content): Buffer {
  const records = Array.from({ length: size / recordBytes }, (_, i) =>
    `<${path}#${version}@${i * recordBytes}>`.padEnd(recordBytes - 1, "."),
  );
  return Buffer.from(records.map((record) => `${record}\n`).join(""), "latin1");
}

export function identify(bytes: Buffer): Seen {
  if (bytes.length === 0) return "empty";
  const garbageAt = (offset: number) => {
    const text = bytes.toString("latin1", offset, offset + recordBytes / 2);
    return { garbage: `${JSON.stringify(text)} at offset ${offset} of ${bytes.length}` };
  };
  const [first] = bytes.toString("latin1", 0, recordBytes).matchAll(recordPattern);
  if (first === undefined) return garbageAt(0);
  const size = bytes.length - (bytes.length % recordBytes);
  const content = { path: first[1]!, version: Number(first[2]), size };
  const expected = bytesOf(content);
  if (expected.equals(bytes)) return content;
  const offset = bytes.findIndex((byte, i) => byte !== expected[i]);
  return garbageAt(offset - (offset % recordBytes));
}

export function keyOf({ path, version }: Omit<Content, "size">): string {
  return `${path}#${version}`;
}

/** Collects the records in raw files, whatever format surrounds them. */
export class FoundRecords {
  readonly #offsets = new Map<string, Set<number>>();

  add(bytes: Buffer): void {
    for (const [record, path, version, offset] of bytes
      .toString("latin1")
      .matchAll(recordPattern)) {
      if (record.length !== recordBytes) continue;
      const key = keyOf({ path: path!, version: Number(version) });
      this.#offsets.set(key, (this.#offsets.get(key) ?? new Set<number>()).add(Number(offset)));
    }
  }

  /** Returns, by `keyOf`, how many bytes from the start of each content were found without a gap. */
  sizes(): Record<string, number> {
    const sizes: Record<string, number> = {};
    for (const [key, offsets] of this.#offsets) {
      let size = 0;
      while (offsets.has(size)) size += recordBytes;
      sizes[key] = size;
    }
    return sizes;
  }
}
