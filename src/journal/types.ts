/** Re-exports the journal interface. It lives in `raft/`, which must not import this folder. */
export type { Journal, JournalBatch, JournalIdentity, JournalState } from "../raft/journal.ts";
