/** Schemas for ids: plain numbers on the wire, branded types in the code. */
import type { InodeId, LineageId, MountId, SessionId, WorkerId, WriteId } from "../../lib/ids.ts";
import { unsigned, struct } from "../../lib/codec/schema.ts";

export const inodeId = unsigned<InodeId>();
export const lineageId = unsigned<LineageId>();
export const mountId = unsigned<MountId>();
export const sessionId = unsigned<SessionId>();
export const workerId = unsigned<WorkerId>();
export const writeId = unsigned<WriteId>();
export const blockFileId = struct({ inode: inodeId, writeId });
