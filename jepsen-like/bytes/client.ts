/**
 * One client of the "bytes" workload, as a process of its own. The first uses the files of the workers' tiers itself, the third is a
 * program on a mount, the others have all from NATS.
 */
import { connect } from "../../src/client/sdk.ts";
import { sleep } from "../../src/lib/clock.ts";
import { clientStart } from "../client-start.ts";
import { BytesGenerator, directoryOf, isOwnedBy } from "./generator.ts";
import { mountedFiles, requestBytes } from "./mounted-files.ts";
import type { BytesInput, BytesOperation } from "./operations.ts";
import { Performer } from "./perform.ts";
import { localMount, mounts, stuckMs } from "./setup.ts";

/** For a client to have no doubts left when nothing is broken any more, and to end. */
const healingMs = 60_000;

const { client, clients, configPath, mountPoint, random, untilNs, rateLimit, record } =
  clientStart();
const settings = client === 0 ? {} : { "client.shortCircuit": false };
const files =
  mountPoint === undefined
    ? await connect({ configFile: configPath, settings, name: `bytes-${client}` })
    : mountedFiles(mountPoint, (path) => isOwnedBy(path, client));
const callBytes = mountPoint === undefined ? Infinity : requestBytes;
const generator = new BytesGenerator({ random, client, clients, mounts, callBytes });
const own = directoryOf(localMount, client);
const performer = new Performer({ files, client, own, stuckMs });
const last: BytesInput = { kind: "settle", path: `${own}/f0` };

while (process.hrtime.bigint() < untilNs) await act(generator.next());
if (!(await getsAlong())) tellStuck("for an answer, long after all was healed");
const ended = Promise.resolve(files.close?.()).then(() => true);
if (!(await Promise.race([ended, sleep(healingMs)]))) tellStuck("for the end of the client");
// Calls that never returned would keep the process.
process.exit(0);

async function act(input: BytesInput): Promise<boolean> {
  await rateLimit();
  const operation = await performer.perform(input);
  generator.learn(input, operation.result);
  record(operation);
  // As programs do, after what went wrong.
  if (operation.result.kind !== "ok") await sleep(100);
  return operation.result.kind === "ok";
}

/** The faults are over: the client must get along again by itself, whatever it has been through. */
async function getsAlong(): Promise<boolean> {
  const healedMs = performance.now() + healingMs;
  while (performance.now() < healedMs) {
    const { settling } = generator;
    if ((await act(settling ?? last)) && settling === undefined) return true;
  }
  return false;
}

function tellStuck(waitedFor: string): void {
  const at = process.hrtime.bigint();
  const result = { kind: "stuck", waitedFor } as const;
  const operation: BytesOperation = { client, input: last, calledNs: at, returnedNs: at, result };
  record(operation);
}
