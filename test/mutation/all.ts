/** The mutants that `npm run mutants` runs. */
import { blockMutants } from "./block-mutants.ts";
import { formatMutants } from "./format-mutants.ts";
import { journalMutants } from "./journal-mutants.ts";
import { lineageMutants } from "./lineage-mutants.ts";
import type { Mutant } from "./mutant.ts";
import { raftMutants } from "./raft-mutants.ts";
import { sessionMutants } from "./session-mutants.ts";
import { writebackMutants } from "./writeback-mutants.ts";

export const allMutants: readonly Mutant[] = [
  ...raftMutants,
  ...journalMutants,
  ...sessionMutants,
  ...blockMutants,
  ...writebackMutants,
  ...lineageMutants,
  ...formatMutants,
];
