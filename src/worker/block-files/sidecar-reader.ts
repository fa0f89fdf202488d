/**
 * Entry point of the thread that reads block files' metadata at startup (see sidecar-thread.ts).
 */
import { parentPort } from "node:worker_threads";
import { type FilesRequest, readFiles } from "./sidecar-files.ts";

const port = parentPort!;

port.on("message", (request: FilesRequest) => {
  const reply = readFiles(request);
  port.postMessage(reply, [reply.sidecars.buffer, reply.values.buffer] as ArrayBuffer[]);
});
