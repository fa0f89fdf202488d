/**
 * One run of a workload that needs the masters alone: a real cluster, client processes under load, faults from a seed, and at the
 * end a last look at the healed cluster; then the verdict over the whole history.
 */
import { join } from "node:path";
import { Session } from "../src/client/session.ts";
import { systemClock } from "../src/lib/clock.ts";
import { silentLogger } from "../src/lib/logger.ts";
import { runClient } from "./clients.ts";
import { lanes, usualFaults } from "./faults/kinds.ts";
import { linesOf, type Operation, writeLines } from "./history.ts";
import { wrongStates } from "./masters.ts";
import type { MastersWorkload } from "./masters-workload.ts";
import { MastersWorld } from "./masters-world.ts";
import { randomOf, wordsOf } from "./nemesis.ts";
import { longestUnavailableMs } from "./report/availability.ts";
import type { RunOptions, Verdict, Workload } from "./workload.ts";

/** Faults stop this long before the clients do, so that every run also sees recovery. */
const calmEndMs = 4000;
/** Of what is wrong. */
const mostTold = 10;

/** `name`: as the clients' processes know the workload (masters-workloads.ts). */
export function onMasters<Input, Output>(
  name: string,
  workload: MastersWorkload<Input, Output>,
): Workload {
  return {
    faults: lanes.flat(),
    usualFaults,
    seconds: workload.seconds,
    clients: 5,
    run: (options) => run(name, workload, options),
  };
}

async function run<Input, Output>(
  name: string,
  workload: MastersWorkload<Input, Output>,
  options: RunOptions,
): Promise<Verdict> {
  type Op = Operation<Input, Output>;
  const { seed, seconds, clients, directory, faults: kinds } = options;
  const world = await MastersWorld.start(options, workload.masterSettings);
  const { cluster, masters } = world;
  const session = new Session({
    ...{ masters, clock: systemClock, logger: silentLogger },
    ...{ clientName: "jepsen-control", operationTimeoutMs: 30_000 },
  });
  try {
    let begin = () => {};
    const begun = new Promise<void>((resolve) => (begin = resolve));
    let idle = clients;
    const onFirst = () => {
      if (--idle === 0) begin();
    };
    const working = Promise.all(
      Array.from({ length: clients }, (_, client) =>
        runClient<Op>(
          "client-process.ts",
          {
            ...{ config: cluster.configPath, workload: name, client, seconds },
            seed: seed * 1000 + client + 1,
          },
          { command: world.commandOf(client), onFirst },
        ),
      ),
    );
    const durationMs = seconds * 1000 - calmEndMs;
    // Both to their ends, whatever fails: faults that are healed later would start what was ended.
    const [worked, faults] = await Promise.allSettled([
      working,
      // On a busy machine clients take long to start, and faults before there is work show nothing.
      Promise.race([begun, working]).then(() => world.inflict({ seed, faults: kinds, durationMs })),
    ]);
    if (worked.status === "rejected") throw worked.reason;
    if (faults.status === "rejected") throw faults.reason;
    const inflicted = faults.value;
    const history: Op[] = worked.value.flat();
    const keep = () => writeLines(join(directory, "history.jsonl"), history);
    await Promise.all([keep(), writeLines(join(directory, "faults.jsonl"), inflicted)]);
    // What cannot be read any more, or does not come to rest, is wrong as well.
    const unhealed = await complaintsOf(async () => {
      await workload.lastLook(
        {
          ...{ client: -1, session, masters, config: cluster.config, random: randomOf(seed, 0) },
          untilNs: 0n,
          record: (operation) => history.push(operation),
        },
        [...history],
      );
      return [];
    });
    await keep();
    const violations = workload.judge(history);
    const states = [...unhealed, ...(await complaintsOf(() => wrongStates(masters)))];
    const count = (kind: Op["result"]["kind"]) =>
      history.filter(({ result }) => result.kind === kind).length;
    const isWrite = ({ input }: { readonly input: unknown }) => workload.isWrite(input as Input);
    const unavailableMs = longestUnavailableMs({ history, isWrite });
    return {
      isGood: violations.length + states.length === 0,
      summary:
        `${count("ok")} operations, ${count("failed")} failed, ${count("unknown")} unknown; ` +
        `${wordsOf(inflicted)}; ` +
        (unavailableMs === undefined ? "" : `longest unavailability ${unavailableMs} ms; `) +
        `${violations.length} violations`,
      details: [
        ...violations
          .slice(0, mostTold)
          .flatMap((violation) => linesOf(violation).map((line) => line.slice(0, 400))),
        ...states,
      ],
      shown: { ...{ history, faults: inflicted, violations }, isWrite },
    };
  } finally {
    await session.close();
    await world.close();
  }
}

/** What `look` finds wrong, in lines; also that it could not look. */
async function complaintsOf(look: () => Promise<readonly string[]>): Promise<readonly string[]> {
  return look().catch((error: unknown) => [`it does not heal: ${(error as Error).message}`]);
}
