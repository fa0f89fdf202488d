/** A swarm child: runs the assigned seeds and reports each result before starting the next. */
import type { Report, SimulationOptions } from "../raft-simulation.ts";
import type { Share, Told } from "./swarm.ts";
import { addReport, emptyTotals, type Totals } from "./totals.ts";

/** Serves the parent's requests until it disconnects. */
export function serveShares(simulate: (options: SimulationOptions) => Promise<Report>): void {
  process.on("message", (share: Share) => {
    void run(share);
  });
  process.on("disconnect", () => {
    process.exit(0);
  });
  // A terminal signals children too. The parent stops them after collecting their results.
  for (const signal of ["SIGINT", "SIGTERM"] as const) process.on(signal, () => undefined);

  async function run({ from, to, steps }: Share): Promise<void> {
    await tell("begun");
    for (let seed = from; seed < to; seed++) {
      await tell(await totalsOf(seed, steps));
    }
  }

  /** Resolves once the message is sent, because the next seed may block the event loop. */
  function tell(message: Told): Promise<unknown> {
    return new Promise((resolve) => process.send!(message, undefined, undefined, resolve));
  }

  async function totalsOf(seed: number, steps: number): Promise<Totals> {
    const totals = emptyTotals();
    try {
      const report = await simulate({ seed, steps });
      addReport(totals, report);
      totals.situations = [...report.situations];
    } catch (error) {
      totals.seeds++;
      totals.failed.push({ seed, claim: error instanceof Error ? error.message : String(error) });
    }
    return totals;
  }
}
