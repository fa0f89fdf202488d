/**
 * The commands that change one inode and need only its new status in return. All client layers pass
 * them through one method, `update`, so a new command of this sort needs only an entry here.
 */
import type { ClientCommand } from "../rpc/protocol/client-commands.ts";

/** What each command does, as it appears in error messages. */
const verbs = {
  setXattr: "set attribute",
  removeXattr: "remove attribute",
  setProperties: "set the properties",
} satisfies Partial<Record<ClientCommand["kind"], string>>;

type UpdateCommand = Extract<ClientCommand, { kind: keyof typeof verbs }>;
type WithoutInode<Command> = Command extends unknown ? Omit<Command, "inode"> : never;

/** One of these commands without its inode, which the layers pass separately. */
export type InodeUpdate = WithoutInode<UpdateCommand>;

export function isUpdate(command: ClientCommand): command is UpdateCommand {
  return Object.hasOwn(verbs, command.kind);
}

/** Returns the prefix of the command's error messages. */
export function cannotUpdate(command: UpdateCommand): string {
  const name = "name" in command ? ` "${command.name}"` : "";
  return `Cannot ${verbs[command.kind]}${name} of inode ${command.inode}`;
}
