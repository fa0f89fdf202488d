/** Entry point of a swarm's child processes. */
import { simulateRaft } from "../raft-simulation.ts";
import { serveShares } from "./swarm-work.ts";

serveShares(simulateRaft);
