/** The checksums that S3 clients send in `x-amz-checksum-` headers and trailers. */
import { createHash } from "node:crypto";
import { Crc64Nvme } from "@aws-sdk/checksums/crc";
import { crc32, crc32c } from "@node-rs/crc32";
import { checksumAlgorithms } from "../../lib/object-properties.ts";
import { S3Error } from "./errors.ts";

export type ChecksumAlgorithm = (typeof checksumAlgorithms)[number];

export interface Checksum {
  readonly algorithm: ChecksumAlgorithm;
  /** The big-endian digest in base64. */
  readonly value: string;
}

export interface Hasher {
  update(bytes: Uint8Array): unknown;
  digest(): Uint8Array | Promise<Uint8Array>;
}

export function checksumHeader(algorithm: ChecksumAlgorithm): `x-amz-checksum-${string}` {
  return `x-amz-checksum-${algorithm.toLowerCase()}`;
}

/** Parses an algorithm's name, in any case. @throws S3Error `NotImplemented` */
export function parseChecksumAlgorithm(name: string): ChecksumAlgorithm {
  const algorithm = checksumAlgorithms.find((each) => each === name.toUpperCase());
  if (algorithm !== undefined) return algorithm;
  throw new S3Error(
    "NotImplemented",
    `Cannot compute the checksum "${name}": expected one of ${checksumAlgorithms.join(", ")}`,
  );
}

export function createHasher(algorithm: ChecksumAlgorithm): Hasher {
  if (algorithm === "SHA1" || algorithm === "SHA256") return createHash(algorithm);
  if (algorithm === "CRC64NVME") return new Crc64Nvme();
  const extend = algorithm === "CRC32" ? crc32 : crc32c;
  const state = Buffer.alloc(4);
  return {
    update: (bytes) => state.writeUInt32BE(extend(bytes, state.readUInt32BE())),
    digest: () => state,
  };
}

/** Finishes `hasher`, and returns its digest in base64. */
export async function digestText(hasher: Hasher): Promise<string> {
  return Buffer.from(await hasher.digest()).toString("base64");
}
