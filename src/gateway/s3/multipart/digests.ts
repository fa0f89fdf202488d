/**
 * Derives an object's ETag and checksum from those of its parts. Source: S3 user guide, "Checking
 * object integrity".
 */
import { createHash } from "node:crypto";
import { type Checksum, type ChecksumAlgorithm, createHasher, digestText } from "../checksums.ts";
import { S3Error } from "../errors.ts";
import type { ChecksumScheme, Part } from "./upload.ts";

interface Crc {
  readonly bits: number;
  /** Reflected: the highest bit is the coefficient of x^0. */
  readonly polynomial: bigint;
}

const crcs: Partial<Record<ChecksumAlgorithm, Crc>> = {
  CRC32: { bits: 32, polynomial: 0xedb88320n },
  CRC32C: { bits: 32, polynomial: 0x82f63b78n },
  CRC64NVME: { bits: 64, polynomial: 0x9a6c9329ac4bc9b5n },
};

/** Applies the algorithm's default type. @throws S3Error `InvalidRequest` */
export function schemeOf(algorithm: ChecksumAlgorithm, wanted: string | undefined): ChecksumScheme {
  const type = wanted ?? (algorithm === "CRC64NVME" ? "FULL_OBJECT" : "COMPOSITE");
  if (type === "FULL_OBJECT" && algorithm in crcs) return { algorithm, type };
  if (type === "COMPOSITE" && algorithm !== "CRC64NVME") return { algorithm, type };
  throw new S3Error("InvalidRequest", `Cannot use the checksum type "${type}" with ${algorithm}`);
}

export function multipartEtag(partEtags: readonly string[]): string {
  const md5 = createHash("md5");
  for (const etag of partEtags) md5.update(etag, "hex");
  return `${md5.digest("hex")}-${partEtags.length}`;
}

/** @throws S3Error `InvalidRequest` if a part has no checksum of that algorithm */
export async function multipartChecksum(
  { algorithm, type }: ChecksumScheme,
  parts: readonly Pick<Part, "size" | "checksum">[],
): Promise<Checksum> {
  const pieces = parts.map(({ size, checksum }) => {
    if (checksum?.algorithm === algorithm) {
      return { size, digest: Buffer.from(checksum.value, "base64") };
    }
    const message = `Cannot verify the ${algorithm} checksum: name it when creating the upload`;
    throw new S3Error("InvalidRequest", message);
  });
  if (type === "FULL_OBJECT") {
    return { algorithm, value: combineCrcs(crcs[algorithm]!, pieces).toString("base64") };
  }
  const hasher = createHasher(algorithm);
  for (const { digest } of pieces) hasher.update(digest);
  return { algorithm, value: `${await digestText(hasher)}-${parts.length}` };
}

/** Uses crc(AB) = crc(A) · x^(bits in B) + crc(B), modulo the polynomial. */
function combineCrcs(crc: Crc, pieces: readonly { size: number; digest: Buffer }[]): Buffer {
  const one = 1n << BigInt(crc.bits - 1);
  const multiply = (a: bigint, b: bigint) => {
    let product = 0n;
    for (let bit = one, term = b; bit > 0n; bit >>= 1n) {
      if (a & bit) product ^= term;
      term = term & 1n ? (term >> 1n) ^ crc.polynomial : term >> 1n;
    }
    return product;
  };
  const shifts = new Map([
    [0, one],
    [1, one >> 8n],
  ]);
  /** Returns x^(8 · size). */
  const shiftBy = (size: number): bigint => {
    const half = Math.floor(size / 2);
    if (!shifts.has(size)) shifts.set(size, multiply(shiftBy(half), shiftBy(size - half)));
    return shifts.get(size)!;
  };
  let total = 0n;
  for (const { size, digest } of pieces) {
    total = multiply(total, shiftBy(size)) ^ BigInt(`0x${digest.toString("hex")}`);
  }
  return Buffer.from(total.toString(16).padStart(crc.bits / 4, "0"), "hex");
}
