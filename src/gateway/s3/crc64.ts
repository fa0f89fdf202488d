/**
 * CRC-64/NVME, the default checksum of the AWS CLI. Uses slicing-by-8 (Kounavis and Berry, 2005) on
 * two 32-bit halves.
 */
const reflectedPolynomial = 0x9a6c9329ac4bc9b5n;

/** Entry `256 * n + byte` is the remainder of `byte` followed by `n` zero bytes. */
const lows = new Int32Array(8 * 256);
const highs = new Int32Array(8 * 256);
for (let byte = 0; byte < 256; byte++) {
  let crc = BigInt(byte);
  for (let entry = byte; entry < lows.length; entry += 256) {
    for (let bit = 0; bit < 8; bit++) crc = (crc >> 1n) ^ ((crc & 1n) * reflectedPolynomial);
    lows[entry] = Number(crc & 0xffffffffn);
    highs[entry] = Number(crc >> 32n);
  }
}

export class Crc64Nvme {
  #low = -1;
  #high = -1;

  update(bytes: Uint8Array): void {
    const view = new DataView(bytes.buffer, bytes.byteOffset, bytes.length);
    let low = this.#low;
    let high = this.#high;
    let offset = 0;
    for (; offset + 8 <= bytes.length; offset += 8) {
      const first = low ^ view.getInt32(offset, true);
      const second = high ^ view.getInt32(offset + 4, true);
      low = fold(lows, first, 1024) ^ fold(lows, second, 0);
      high = fold(highs, first, 1024) ^ fold(highs, second, 0);
    }
    for (; offset < bytes.length; offset++) {
      const entry = (low ^ bytes[offset]!) & 255;
      low = ((low >>> 8) | (high << 24)) ^ lows[entry]!;
      high = (high >>> 8) ^ highs[entry]!;
    }
    this.#low = low;
    this.#high = high;
  }

  digest(): Buffer {
    const digest = Buffer.alloc(8);
    digest.writeInt32BE(~this.#high, 0);
    digest.writeInt32BE(~this.#low, 4);
    return digest;
  }
}

/** Combines the remainders of a word's four bytes, from the four slices that begin at `base`. */
function fold(table: Int32Array, word: number, base: number): number {
  return (
    table[base + 768 + (word & 255)]! ^
    table[base + 512 + ((word >>> 8) & 255)]! ^
    table[base + 256 + ((word >>> 16) & 255)]! ^
    table[base + (word >>> 24)]!
  );
}
