/** Mistakes that give a worker another disk than its own. */
import { rename } from "node:fs/promises";
import { join } from "node:path";
import { one } from "../faults/victims.ts";
import type { Operator } from "./operator.ts";

/** Two of the workers' four tier directories change places. */
export async function swapTiers(operator: Operator): Promise<void> {
  const tiers = operator.workers.flatMap((worker) =>
    ["mem", "ssd"].map((tier) => join(operator.directoryOf(worker), tier)),
  );
  const take = () => tiers.splice(operator.random.below(tiers.length), 1)[0]!;
  await swap(operator, take(), take());
}

export async function swapDisks(operator: Operator): Promise<void> {
  const [first, second] = operator.workers.map((worker) => operator.directoryOf(worker));
  await swap(operator, first!, second!);
}

/** The directories stay swapped, unless a worker refuses to start on them. */
async function swap(operator: Operator, first: string, second: string): Promise<void> {
  const { workers } = operator;
  const exchange = async () => {
    const aside = operator.newPath("aside");
    await rename(first, aside);
    await rename(second, first);
    await rename(aside, second);
  };
  await operator.kill(workers);
  await exchange();
  const started = await Promise.all(workers.map((worker) => operator.tryStart(worker)));
  if (started.every(Boolean)) return;
  await operator.load.probe();
  await Promise.all(workers.map((worker) => worker.kill()));
  await exchange();
  await operator.start(workers);
}

/** The worker lacks newer files, has replaced ones, and has only the start of open ones. */
export async function rollBackDisk(operator: Operator): Promise<void> {
  const { load, workers, random } = operator;
  const worker = one(workers, random);
  const snapshot = await operator.snapshot([worker]);
  await load.work();
  await operator.kill(workers);
  await operator.erase(() => operator.putBack(worker, snapshot));
  // While the others are down, every read goes to the old disk.
  await operator.start([worker]);
  await load.readFiles({ isRepaired: false });
  await operator.start(workers.filter((each) => each !== worker));
}
