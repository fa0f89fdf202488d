/** Chooses a node's initial log from its journal and state machine. */
import type { Entry, Index, Term } from "./types.ts";

export interface StartingLog {
  readonly entries: readonly Entry[];
  readonly baseIndex: Index;
  readonly baseTerm: Term;
}

/**
 * Returns the journal's log if it contains the last applied entry. After a crash during snapshot
 * installation it may not, and an empty log based at that entry is returned. The caller must reset
 * the journal if the base changed.
 */
export function startingLog(
  journal: StartingLog,
  applied: { readonly index: number; readonly term: number },
): StartingLog {
  const { entries, baseIndex, baseTerm } = journal;
  const term =
    applied.index === baseIndex ? baseTerm : entries[applied.index - baseIndex - 1]?.term;
  if (term === applied.term) return { entries, baseIndex, baseTerm };
  return { entries: [], baseIndex: applied.index as Index, baseTerm: applied.term as Term };
}
