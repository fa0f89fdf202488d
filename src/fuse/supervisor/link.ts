/** Lets the process that serves a FUSE mount communicate with its parent, the supervisor. */
import { writeFileSync } from "node:fs";
import {
  servedHandoverVersions,
  type Inheritance,
  inheritedDescriptor,
  type ToServer,
  type ToSupervisor,
} from "./protocol.ts";

/**
 * Kills this process without unmounting, since an unmount would let programs write to the local
 * directory under the mount point. Uses SIGKILL because `process.exit` could block on libfuse's
 * threads.
 */
export function crash(): void {
  process.kill(process.pid, "SIGKILL");
}

/** Resolves when the message is written. Crashes if the supervisor is gone. */
export function notifySupervisor(message: ToSupervisor): Promise<void> {
  return new Promise((resolve) => {
    if (process.send === undefined) resolve();
    else process.send(message, (error: Error | null) => (error === null ? resolve() : crash()));
  });
}

/**
 * Tells the supervisor that this process is ready to take over the mount. Resolves with the
 * inherited state once the previous process, if any, has exited.
 */
export function awaitTurn(): Promise<Inheritance> {
  return new Promise((resolve) => {
    process.once("message", resolve);
    void notifySupervisor({ kind: "prepared", versions: servedHandoverVersions });
  });
}

export function onHandOver(listener: () => void): void {
  process.on("message", ({ kind }: ToServer) => {
    if (kind === "handOver") listener();
  });
}

/**
 * Sends the supervisor one line of the state that a replacement process would need. The write is
 * synchronous, so that a crash cannot lose it.
 */
export function saveLine(line: string): void {
  try {
    writeFileSync(inheritedDescriptor.state, line);
  } catch {
    crash();
  }
}
