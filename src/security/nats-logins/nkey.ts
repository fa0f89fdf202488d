/**
 * Encodes a raw public key as NATS does, which its library offers only for keys that it has made.
 *
 * Source: https://docs.nats.io/running-a-nats-service/configuration/securing_nats/auth_intro/nkey_auth
 */
import type { Prefix } from "@nats-io/nkeys";

const alphabet = "ABCDEFGHIJKLMNOPQRSTUVWXYZ234567";

/** Returns the base32 text of the prefix, the 32 bytes of `key`, and their CRC-16/XMODEM. */
export function publicNkey(prefix: Prefix, key: Uint8Array): string {
  let crc = 0;
  for (const byte of [prefix, ...key]) {
    crc ^= byte << 8;
    for (let bit = 0; bit < 8; bit++) crc = ((crc << 1) ^ (crc & 0x8000 ? 0x1021 : 0)) & 0xffff;
  }
  const bits = [prefix, ...key, crc & 0xff, crc >> 8].map((byte) =>
    byte.toString(2).padStart(8, "0"),
  );
  return bits.join("").replace(/.{5}/g, (digit) => alphabet[Number.parseInt(digit, 2)]!);
}
