/** Runs real programs on Weir mounts. Exits with 1 if any fails or differs from local disk. */
import { once } from "node:events";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { readCommandLine, refuse } from "../../scripts/command-line.ts";
import { mountedAt } from "../../src/fuse/mount-point.ts";
import { unmount } from "../../src/lib/os/unmount.ts";
import { LocalCluster } from "../support/local-cluster.ts";
import { mountBy, Trial } from "./mounts.ts";
import type { Transport } from "./program.ts";
import { programs } from "./programs.ts";

const transports: readonly Transport[] = ["kernel", "native"];
const names = Object.keys(programs);
const usage = `Usage: npm run programs -- [options]
  --only LIST          programs to run in order (default: all):
${names.map((name) => `                       ${name.padEnd(9)} ${programs[name]!.does}\n`).join("")}\
  --transport LIST     FUSE transports to test, from ${transports.join(",")} (default: both)
  --short              use the reduced workloads of the test suite
  --time SECONDS       duration of the appends, lanes and calls programs (default: 60)
  --seed N             seed for their operations (default: random)
  --out DIR            directory for state and logs (default: temporary, kept on failure)
`;

const { values } = readCommandLine("run programs", usage, {
  options: {
    only: { type: "string", default: names.join(",") },
    transport: { type: "string", default: transports.join(",") },
    short: { type: "boolean", default: false },
    time: { type: "string", default: "60" },
    seed: { type: "string" },
    out: { type: "string" },
  },
});
const chosen = values.only.split(",");
const strange = chosen.find((name) => !Object.hasOwn(programs, name));
if (strange !== undefined) {
  refuse(`Cannot run program "${strange}": wanted some of ${names.join(", ")}`, usage);
}
const ways = values.transport.split(",").map((word) => {
  const transport = transports.find((each) => each === word);
  return transport ?? refuse(`Cannot mount by "${word}": wanted ${transports.join(", ")}`, usage);
});
const seconds = Number(values.time);
if (!(seconds >= 1 && seconds <= 86_400)) {
  refuse(`Cannot run for "${values.time}" seconds: wanted 1 to 86400`, usage);
}
const seed = Number(values.seed ?? Math.floor(Math.random() * 1e6));
if (!Number.isSafeInteger(seed)) {
  refuse(`Cannot use the seed "${values.seed ?? ""}": wanted a whole number`, usage);
}

const interruption = new AbortController();
for (const signal of ["SIGINT", "SIGTERM"]) process.on(signal, () => interruption.abort());
const interrupted = once(interruption.signal, "abort").then(() => {
  throw new Error("it was interrupted");
});
// The interrupt may arrive while no program is running.
interrupted.catch(() => undefined);

const out = values.out ?? (await mkdtemp(join(tmpdir(), "weir-programs-")));
const cluster = await LocalCluster.start({ directory: out });
const trial = new Trial(out, { seconds, seed, isShort: values.short });
const say = (text: string) => process.stdout.write(`${text}\n`);
try {
  for (const transport of ways) {
    if (interruption.signal.aborted) break;
    const mount = mountBy(transport, cluster);
    mount.start();
    try {
      await mount.ready();
      for (const name of chosen) {
        if (interruption.signal.aborted) break;
        const program = programs[name]!;
        try {
          const running = trial.run(name, program, { transport, process: mount });
          const { mounted, onDisk } = await Promise.race([running, interrupted]);
          const beside = onDisk && `; ${onDisk.seconds.toFixed(1)} s on the disk`;
          const what = program.isCompared ? program.does : mounted.text;
          say(`✓ ${transport} ${name}: ${what}; ${mounted.seconds.toFixed(1)} s${beside ?? ""}`);
        } catch (error) {
          process.exitCode = 1;
          say(`✗ ${transport} ${name}: ${(error as Error).message}`);
          say(
            `  again: npm run programs -- --transport ${transport} --only ${name} --seed ${seed}`,
          );
        }
      }
    } finally {
      await mount.stop();
      const at = join(out, transport);
      if ((await mountedAt(at)) !== undefined) await unmount(at, { lazy: true });
    }
  }
} finally {
  await cluster.close();
}
if (interruption.signal.aborted) process.exitCode = 1;
if (process.exitCode === 1) say(`  state and logs: ${out}`);
else if (values.out === undefined) await rm(out, { recursive: true, force: true });
// Exit now, because abandoned work could restart its mount.
if (interruption.signal.aborted) process.exit();
