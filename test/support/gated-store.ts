/**
 * Preloaded into a worker, so that its local UFS calls wait at a test's gate (store-gate.ts) before
 * creating a file and after changing a name. On request, the process pauses between two
 * changes, because no worker can revoke a call that has already passed its permission check.
 */
import { constants, readlinkSync } from "node:fs";
import files from "node:fs/promises";
import { syncBuiltinESMExports } from "node:module";
import { connect } from "node:net";
import { createInterface } from "node:readline";

type Call = (...args: never[]) => Promise<unknown>;

const { STORE_GATE_PORT: port, STORE_GATE_ROOT: root, STORE_GATE_WORKER: worker } = process.env;
const socket = connect(Number(port), "127.0.0.1");
socket.unref();
const waiting = new Map<number, () => void>();
let calls = 0;
let inFlight = 0;
let isToStop = false;
createInterface(socket).on("line", (line) => {
  if (line === "stop") {
    isToStop = true;
    stopBetweenChanges();
  }
  waiting.get(Number(line))?.();
  waiting.delete(Number(line));
});

function stopBetweenChanges(): void {
  // By then, any follow-up change that needs no new permission check has started.
  setImmediate(() => {
    if (!isToStop || inFlight > 0) return;
    isToStop = false;
    process.kill(process.pid, "SIGSTOP");
  });
}

async function counted(change: () => Promise<unknown>): Promise<unknown> {
  inFlight++;
  try {
    return await change();
  } finally {
    inFlight--;
    if (isToStop) stopBetweenChanges();
  }
}
// The test is over.
socket.on("error", () => process.exit(1));

/** Returns the path relative to the root, or undefined if it is outside. */
function pathOf(host: unknown): string | undefined {
  if (typeof host !== "string" && !Buffer.isBuffer(host)) return undefined;
  let path = host.toString("latin1");
  const descriptor = /^\/proc\/self\/fd\/\d+/.exec(path)?.[0];
  if (descriptor !== undefined) path = readlinkSync(descriptor) + path.slice(descriptor.length);
  return `${path}/`.startsWith(`${root!}/`) ? path.slice(root!.length + 1) : undefined;
}

async function meet(call: string, isDone: boolean, hosts: readonly unknown[]): Promise<void> {
  const paths = hosts.map(pathOf).filter((path) => path !== undefined);
  if (paths.length === 0) return;
  const id = ++calls;
  const opened = new Promise<void>((resolve) => waiting.set(id, resolve));
  socket.write(`${JSON.stringify([id, { worker: Number(worker), isDone, call, paths }])}\n`);
  await opened;
}

/** Gates an fs function whose first `hosts` arguments are paths. */
function gate(name: "link" | "mkdir" | "rename" | "rmdir" | "unlink", hosts: 1 | 2): void {
  const call = files[name] as Call;
  const gated = async (...args: never[]) => {
    const done = await counted(() => call(...args));
    await meet(name, true, args.slice(0, hosts));
    return done;
  };
  Object.assign(files, { [name]: gated });
}

for (const name of ["chmod", "chown", "lchown", "lutimes", "symlink", "utimes"] as const) {
  const call = files[name] as Call;
  Object.assign(files, { [name]: (...args: never[]) => counted(() => call(...args)) });
}
gate("link", 2);
gate("mkdir", 1);
gate("rename", 2);
gate("rmdir", 1);
gate("unlink", 1);

// Other opens are not gated: they also serve lookups, for which the test's own client waits.
const open = files.open as Call;
const gatedOpen = async (...args: never[]) => {
  const [path, flags] = args as unknown[];
  const creates = typeof flags === "number" && (flags & constants.O_CREAT) !== 0;
  if (creates) await meet("open", false, [path]);
  const handle = await open(...args);
  if (creates) await meet("create", true, [path]);
  return handle;
};
Object.assign(files, { open: gatedOpen });
syncBuiltinESMExports();
