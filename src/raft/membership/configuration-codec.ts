/**
 * Encodes cluster configurations for log entries and snapshots. The encoding is deterministic,
 * because it is part of the replicated state.
 */
import {
  boolean,
  decode,
  encode,
  list,
  optional,
  struct,
  text,
  unsigned,
} from "../../lib/codec/schema.ts";
import type { Configuration } from "../types.ts";

const member = struct({
  nodeId: text,
  name: text,
  host: text,
  raftPort: unsigned(),
  rpcPort: unsigned(),
  promote: boolean,
});

export const configuration = struct({
  voters: list(text),
  outgoing: list(text),
  learners: list(text),
  members: optional(list(member)),
});

export function encodeConfiguration(value: Configuration): Uint8Array {
  return encode(configuration, { ...value, members: value.members });
}

/**
 * Decodes the output of `encodeConfiguration`.
 * @throws WeirError `ProtocolError` if the bytes are invalid
 */
export function decodeConfiguration(bytes: Uint8Array): Configuration {
  return decode(configuration, bytes, "configuration");
}
