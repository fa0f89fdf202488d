/** Schemas of the ids that travel: numbers on the wire, each of a type of its own here. */
import type { InodeId, LineageId, MountId, SessionId, WorkerId, WriteId } from "../../lib/ids.ts";
import { unsigned } from "../../lib/codec/schema.ts";

export const inodeId = unsigned<InodeId>();
export const lineageId = unsigned<LineageId>();
export const mountId = unsigned<MountId>();
export const sessionId = unsigned<SessionId>();
export const workerId = unsigned<WorkerId>();
export const writeId = unsigned<WriteId>();
