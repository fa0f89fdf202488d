/** Builds files for `Commits`, and `createFile` commands. */
import type { WeirClient } from "../../src/client/client.ts";
import type { NewFile } from "../../src/client/commit/operations.ts";
import { type InodeId, rootInodeId } from "../../src/lib/ids.ts";
import type { CommandOf } from "../../src/rpc/protocol/commands.ts";
import type { ReservedId } from "../../src/rpc/protocol/reserved-inodes.ts";

const time = { sec: 5, nsec: 6 };
const times = { atime: time, mtime: time, ctime: time };
const defaults = { kind: "createFile", mode: 0o644, uid: 0, gid: 0, changes: [], times } as const;

/** Reserves an id for a file whose content is its name. */
export async function newFile(client: WeirClient, parent: InodeId, name: string): Promise<NewFile> {
  const reserved = await client.inodes.commits.reserve();
  return { ...defaults, parent, name, reserved, data: Buffer.from(name) };
}

/** By default, the command creates an empty file in the root directory. */
export function createFileCommand(
  name: string,
  reserved: ReservedId,
  overrides: Partial<CommandOf<"createFile">> = {},
): CommandOf<"createFile"> {
  return {
    ...defaults,
    parent: rootInodeId,
    name,
    reserved,
    staysOpen: false,
    umask: undefined,
    writeType: undefined,
    byDefault: undefined,
    content: undefined,
    ...overrides,
  };
}
