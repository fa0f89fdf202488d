/**
 * A client of the "mistakes" workload. It performs the calls that the run sends it, all at once, and
 * keeps running. The run cannot hold these files itself: each child process that it starts
 * would close them, and so wait for a mount without masters.
 */
import { constants, readFileSync } from "node:fs";
import * as fs from "node:fs/promises";
import { join } from "node:path";
import { buffer } from "node:stream/consumers";
import { connect } from "../../src/client/sdk.ts";
import { clientStart } from "../client-start.ts";
import type { Result } from "../history.ts";
import { type Access, accessPath, connectAll } from "../s3/requests.ts";
import { bytesOf, identify } from "./content.ts";
import type { Append, Call, Output, Read, Write } from "./operations.ts";

/** More than the largest file. */
const maxReadBytes = 2 ** 21;

const { client, configPath, directory, mountPoint } = clientStart();
const settings = { "client.shortCircuit": client === 0 };
const newClient = () => connect({ configFile: configPath, settings, name: `mistakes-${client}` });
let weir = await newClient();
const [gateway] = connectAll(JSON.parse(readFileSync(accessPath(directory), "utf8")) as Access);
const readers = new Map<string, { read(): Promise<Uint8Array>; close(): Promise<void> }>();
const appenders = new Map<string, { readonly file: fs.FileHandle; size: number }>();

process.on("message", ({ id, call }: { id: number; call: Call }) => {
  const answer = (result: Result<Output>) => process.send!({ id, result });
  perform(call).then(
    (output) => answer({ kind: "ok", output, position: 0 }),
    (thrown: unknown) => {
      const error = thrown as Error & { readonly code?: string };
      const isAbsent = ["ENOENT", "NotFound", "NoSuchKey", "NoSuchBucket"].includes(
        error.code ?? error.name,
      );
      if (isAbsent && call.kind === "read" && call.via !== "handle") {
        return answer({ kind: "ok", output: "absent", position: 0 });
      }
      return answer({ kind: call.kind === "read" ? "failed" : "unknown", code: error.message });
    },
  );
});
process.send!("ready");

async function perform(call: Call): Promise<Output> {
  if (call.kind === "read") return identify(Buffer.from(await read(call)));
  if (call.kind === "write") await write(call);
  else if (call.kind === "append") await append(call);
  else if (call.kind === "hold") readers.set(call.path, await hold(call.path, call.via));
  else if (call.kind === "reconnect") weir = await newClient();
  else await (readers.get(call.path) ?? appenders.get(call.path)?.file)?.close();
  return undefined;
}

async function read({ path, via }: Read): Promise<Uint8Array> {
  if (via === "handle") return await readers.get(path)!.read();
  if (via === "mount") return await fs.readFile(join(mountPoint!, path));
  if (via === "sdk") return await buffer(weir.readFile(path));
  return await (await gateway!.getObject(objectOf(path))).Body!.transformToByteArray();
}

function write(call: Write): Promise<unknown> {
  const { path, via, isSynced } = call;
  const bytes = bytesOf(call);
  if (via === "mount") return fs.writeFile(join(mountPoint!, path), bytes, { flush: isSynced });
  if (via === "sdk") return weir.writeFile(path, bytes, { durable: isSynced });
  return gateway!.putObject({ ...objectOf(path), Body: bytes });
}

async function append(call: Append): Promise<void> {
  const { path } = call;
  const log = appenders.get(path) ?? { file: await fs.open(join(mountPoint!, path), "w"), size: 0 };
  appenders.set(path, log);
  await log.file.write(bytesOf(call), log.size, call.size - log.size, log.size);
  await log.file.sync();
  log.size = call.size;
}

async function hold(path: string, via: "mount" | "sdk") {
  if (via === "sdk") {
    const file = await weir.open(path);
    return { read: () => file.read(0, maxReadBytes), close: () => file.close() };
  }
  // Without O_DIRECT, the kernel's cache would answer every read.
  const file = await fs.open(join(mountPoint!, path), constants.O_RDONLY | constants.O_DIRECT);
  const readAll = async () => {
    const bytes = Buffer.alloc(maxReadBytes);
    // A read that fails halfway is short, and only the next one reports the error.
    for (let size = 0; ;) {
      const { bytesRead } = await file.read(bytes, size, maxReadBytes - size, size);
      if (bytesRead === 0) return bytes.subarray(0, size);
      size += bytesRead;
    }
  };
  return { read: readAll, close: () => file.close() };
}

function objectOf(path: string) {
  const [, Bucket, ...names] = path.split("/");
  return { Bucket: Bucket!, Key: names.join("/") };
}
