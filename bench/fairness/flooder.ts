/**
 * The flooding user of `fairness`. It receives a job, then "start" and "stop" in turn, and answers
 * each message. It answers "start" once the flood is steady, and "stop" with its rate. It ends with
 * its parent.
 */
import { once } from "node:events";
import { type Job, rateOf, withOperation, workloads } from "./load.ts";

process.once("disconnect", () => process.exit());
const [job] = (await once(process, "message")) as [Job];
await withOperation(job, async (operation) => {
  for (let rate = 0; ;) {
    process.send!(rate);
    await once(process, "message");
    let isStopped = false;
    process.once("message", () => (isStopped = true));
    const { floodStreams } = workloads[job.workload];
    let count = 0;
    const counted = async (stream: number) => {
      await operation(stream);
      if (++count === floodStreams) process.send!(0);
    };
    rate = await rateOf(counted, floodStreams, () => isStopped);
  }
});
