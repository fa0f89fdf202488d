/** Chooses a node's initial log from its journal and state machine. */
import type { Entry, Index, Term } from "../types.ts";

export interface StartingLog {
  readonly entries: readonly Entry[];
  readonly baseIndex: Index;
  readonly baseTerm: Term;
}

/**
 * Returns the log to start with, normally the journal's. After a crash during snapshot
 * installation, the journal may lack the last applied entry. The result is then an empty log that
 * starts after that entry, and the caller must reset the journal to match.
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
