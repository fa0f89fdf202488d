/** Entry point of the threads that read block files' metadata at startup (storage/startup-scan.ts). */
import { parentPort } from "node:worker_threads";
import { type FilesRequest, readFiles } from "./sidecar-files.ts";

parentPort!.on("message", (request: FilesRequest) => {
  const found = readFiles(request);
  const memory = found.find((each) => each !== undefined)?.sidecars[0]!.buffer;
  parentPort!.postMessage(found, memory ? [memory as ArrayBuffer] : []);
});
