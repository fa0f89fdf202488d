/** Like `swarm-child.ts`, but the state machine hangs for every seed that ends in 3. */
import { simulateRaft } from "../raft-simulation.ts";
import { serveShares } from "./swarm-work.ts";

serveShares((options) =>
  options.seed % 10 === 3
    ? simulateRaft({ ...options, bug: { entry: loopForever } })
    : simulateRaft(options),
);

function loopForever(): never {
  for (;;);
}
