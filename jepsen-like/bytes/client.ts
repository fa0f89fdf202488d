/**
 * A client process of the "bytes" workload. The first client uses short-circuit I/O, the third uses
 * a FUSE mount, and the others stream over NATS.
 */
import { connect } from "../../src/client/sdk.ts";
import { sleep } from "../../src/lib/clock.ts";
import { undefinedOn } from "../../src/lib/errors.ts";
import { clientStart } from "../client-start.ts";
import { BytesGenerator, directoryOf, isOwnedBy, maxLanes } from "./generator.ts";
import { mountedFiles, requestBytes } from "./mounted-files.ts";
import type { BytesInput, BytesOperation } from "./operations.ts";
import { Performer } from "./perform.ts";
import { localMount, mounts, stuckMs } from "./setup.ts";

/** Time allowed after the faults to resolve unknown outcomes and exit. */
const healingMs = 60_000;

const start = clientStart();
const { client, clients, configPath, mountPoint, random, isRunning, rateLimit, record } = start;
const settings = client === 0 ? {} : { "client.shortCircuit": false };
const weir = await connect({ configFile: configPath, settings, name: `bytes-${client}` });
const callBytes = mountPoint === undefined ? Infinity : requestBytes;
const own = directoryOf(localMount, client);
const last: BytesInput = { kind: "settle", path: `${own}/f0` };
// A short run needs all its CPU time for large files, or no tier would fill.
const lanes = start.operations > 0 ? maxLanes : 1;

await Promise.all(Array.from({ length: lanes }, (_, lane) => runLane(lane)));
const ended = weir.close().then(() => true);
if (!(await Promise.race([ended, sleep(healingMs)]))) tellStuck("closing the client");
// Stuck calls would keep the process alive.
process.exit(0);

async function runLane(lane: number): Promise<void> {
  const files =
    mountPoint === undefined ? weir : mountedFiles(mountPoint, (path) => isOwnedBy(path, client));
  const generator = new BytesGenerator({ random, client, clients, mounts, callBytes, lane });
  const isDisturbed = () => start.operations > 0 && isRunning();
  const performer = new Performer({ files, client, own, stuckMs, isDisturbed, isUnfinished });
  const act = async (input: BytesInput) => {
    await rateLimit();
    const operation = await performer.perform(input);
    generator.learn(input, operation.result);
    record(operation);
    // Back off after an error, as a real program would.
    if (operation.result.kind !== "ok") await sleep(100);
    return operation.result.kind === "ok";
  };
  while (isRunning()) await act(generator.next());
  // The client must recover by itself once the faults are healed.
  const healedMs = performance.now() + healingMs;
  while (performance.now() < healedMs) {
    const { settling } = generator;
    if (settling === undefined && lane > 0) return;
    if ((await act(settling ?? last)) && settling === undefined) return;
  }
  tellStuck("in a call, long after all faults were healed");
}

async function isUnfinished(path: string): Promise<boolean> {
  // The mount has another session, whose changes this client's cache may not show yet.
  if (mountPoint !== undefined) await weir.touch(own);
  return (await weir.stat(path).catch(undefinedOn("NotFound")))?.draft === "overwrite";
}

function tellStuck(waitedFor: string): void {
  const at = process.hrtime.bigint();
  const result = { kind: "stuck", waitedFor } as const;
  const operation: BytesOperation = { client, input: last, calledNs: at, returnedNs: at, result };
  record(operation);
}
