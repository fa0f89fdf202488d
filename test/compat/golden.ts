/** The samples with their codecs. The fixture `encoded.json` holds the bytes of each, by name. */
import * as blocks from "../../src/blocks/messages.ts";
import { decode, encode, type Schema } from "../../src/lib/codec/schema.ts";
import { decodeChunk, encodeChunk } from "../../src/master/metastore/snapshot/chunk-codec.ts";
import { bootstrap, hello, helloReply } from "../../src/raft/host/network/handshake.ts";
import { decodeMessage, encodeMessage } from "../../src/raft/messages.ts";
import { commandResult } from "../../src/rpc/protocol/command-result.ts";
import { entryPayload } from "../../src/rpc/protocol/commands.ts";
import { masterApi } from "../../src/rpc/protocol/master-api.ts";
import {
  decodeBody,
  decodeFrame,
  encodeBody,
  encodeFrame,
  type Frame,
} from "../../src/rpc/tcp/wire.ts";
import * as samples from "./samples.ts";
import { bookmark } from "../../src/rpc/protocol/cluster-history.ts";

interface Golden {
  readonly name: string;
  readonly value: unknown;
  readonly write: () => Uint8Array;
  readonly read: (bytes: Buffer) => unknown;
}

function group<T>(
  title: string,
  values: Readonly<Record<string, T>>,
  write: (value: T) => Uint8Array,
  read: (bytes: Buffer, value: T) => unknown,
): Golden[] {
  return Object.entries(values).map(([name, value]) => ({
    name: `${title} ${name}`,
    value,
    write: () => write(value),
    read: (bytes) => read(bytes, value),
  }));
}

function records(
  title: string,
  schema: Schema<unknown>,
  values: Readonly<Record<string, unknown>>,
): Golden[] {
  return group(
    title,
    values,
    (value) => encode(schema, value),
    (bytes) => decode(schema, bytes, title),
  );
}

function body(name: keyof typeof samples.bodiesOfCalls, schema: Schema<unknown>): Golden[] {
  const values = { [name]: samples.bodiesOfCalls[name] };
  return group(
    "RPC body",
    values,
    (value) => encodeBody(schema, value),
    (bytes) => decodeBody(schema, bytes, name),
  );
}

const emptyList = Uint8Array.of(0x90);
const frames: Record<Frame["kind"], Frame> = {
  request: { kind: "request", id: 7, method: "mutate", deadlineMs: 30_000, body: emptyList },
  reply: { kind: "reply", id: 2 ** 20, body: emptyList },
  error: { kind: "error", id: 7, error: samples.error },
  item: { kind: "item", id: 8, body: emptyList },
  end: { kind: "end", id: 8 },
  cancel: { kind: "cancel", id: 9 },
  credit: { kind: "credit", id: 8, count: 128 },
  ping: { kind: "ping", id: 0 },
  bookmark: {
    kind: "bookmark",
    id: 0,
    body: encodeBody(bookmark, {
      clusterId: "c",
      restoredAt: 0,
      termIndex: 2,
      termStartedMs: 3,
      index: 4,
    }),
  },
  pong: { kind: "pong", id: 0 },
};

export const golden: readonly Golden[] = [
  ...group("Raft message", samples.messages, encodeMessage, (bytes, { from, to }) =>
    decodeMessage(bytes, from, to),
  ),
  ...group(
    "snapshot chunk",
    { rows: samples.rows, empty: [] },
    (rows) => encodeChunk(rows),
    (bytes) => decodeChunk(bytes),
  ),
  ...group("RPC frame", frames, encodeFrame, (bytes) => decodeFrame(bytes, "peer")),
  ...group<blocks.Message>(
    "block message",
    {
      chunk: { header: { kind: "chunk", offset: 2 ** 33, crc: 7, last: true }, payload: emptyList },
    },
    ({ header, payload }) => blocks.encodeMessage(header, payload),
    blocks.decodeMessage,
  ),
  ...records("log entry", entryPayload, samples.payloads),
  ...records("result", commandResult, samples.results),
  ...records("handshake", hello, { hello: samples.hello }),
  ...records("handshake", helloReply, samples.helloReplies),
  ...records("handshake", bootstrap, { bootstrap: samples.bootstrap }),
  ...body("mutate", masterApi.mutate.request),
  ...body("mutated", masterApi.mutate.response),
  ...body("status", masterApi.status.response),
  ...body("change", masterApi.subscribe.item),
];
