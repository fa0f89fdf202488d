/** The program of the thread that reads the files of block files at a start (sidecar-thread.ts). */
import { parentPort } from "node:worker_threads";
import { type FilesRequest, readFiles } from "./sidecar-files.ts";

const port = parentPort!;

port.on("message", (request: FilesRequest) => {
  const reply = readFiles(request);
  port.postMessage(reply, [reply.sidecars.buffer, reply.values.buffer] as ArrayBuffer[]);
});
