/** Compares a read result with the expected content. */
import { bytesOf, type Content, sizeOf, sliced, checksumsOf, sumUnitBytes } from "./content.ts";
import { type BytesReading, wholeFile } from "./operations.ts";

/** Describes the mismatch, if there is one. Undefined content means that no file is expected. */
export function difference(
  content: Content | undefined,
  { input, result }: BytesReading,
): string | undefined {
  const { output } = result;
  if (content === undefined) return output.kind === "absent" ? undefined : "it should not be there";
  if (output.kind !== "bytes") return "it is not there";
  const { from, length } = input.kind === "read" ? input : { from: 0, length: wholeFile };
  const wanted = Math.max(0, Math.min(length, sizeOf(content) - from));
  if (output.length !== wanted) {
    return `${output.length} bytes were read from ${from} on, expected ${wanted}`;
  }
  const checksums = sumsAt(content, from, length);
  const wrong = checksums.findIndex((sum, i) => sum !== output.checksums[i]);
  if (wrong < 0) return undefined;
  const at = wrong * sumUnitBytes;
  const zeros = checksumsOf(Buffer.alloc(Math.min(sumUnitBytes, wanted - at)))[0];
  const what = output.checksums[wrong] === zeros ? "all zeros" : "others";
  return `the bytes from ${from + at} on are ${what}`;
}

const wholeSums = new WeakMap<Content, readonly number[]>();

function sumsAt(content: Content, from: number, length: number): readonly number[] {
  const isWhole = from === 0 && length >= sizeOf(content);
  const known = isWhole ? wholeSums.get(content) : undefined;
  if (known !== undefined) return known;
  const checksums = checksumsOf(bytesOf(sliced(content, from, from + length)));
  if (isWhole) wholeSums.set(content, checksums);
  return checksums;
}
