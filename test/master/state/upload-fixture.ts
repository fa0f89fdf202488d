/** Drives a multipart upload of the key "k" through the state machine, as a gateway does. */
import type { InodeId, SessionId, WorkerId, WriteId } from "../../../src/lib/ids.ts";
import { uploadOf } from "../../../src/master/state/multipart/rows.ts";
import { unwrap } from "../../../src/rpc/protocol/command-result.ts";
import type { CommandOf } from "../../../src/rpc/protocol/commands.ts";
import { maxJoinedExtents } from "../../../src/rpc/protocol/multipart.ts";
import type { Caller } from "../../../src/rpc/protocol/namespace.ts";
import { commitCommand, createCommand, extentsOver, type Machine } from "./machine-fixture.ts";

type Part = CommandOf<"putPart">;

/** Returns the fields of a commit that appends a new block file to a file of `size` bytes. */
export function appended(writeId: WriteId, size: number, length: number) {
  const extents = extentsOver(writeId, 0, length).map((extent) => ({
    ...extent,
    fileOffset: size + extent.fileOffset,
  }));
  return { extents, size: size + length };
}

interface Options {
  readonly session: SessionId;
  readonly holders: readonly WorkerId[];
  readonly directory: InodeId;
  readonly owner?: Caller;
}

export class Upload {
  readonly start: CommandOf<"startUpload">;
  readonly id: number;
  readonly file: InodeId;
  readonly #machine: Machine;
  readonly #options: Options;

  constructor(machine: Machine, options: Options) {
    const { directory, session, owner } = options;
    this.#machine = machine;
    this.#options = options;
    this.start = {
      kind: "startUpload",
      directory,
      targetParent: directory,
      key: "k",
      initiator: { uid: 7, name: "ann" },
      attributes: "",
    };
    const result = owner ? machine.runAs(owner, this.start, session) : machine.run(this.start);
    this.id = unwrap(result, "Cannot start").upload!;
    this.file = uploadOf(machine.state, this.id, "superuser")!.file;
  }

  create(role: "partOf" | "joins"): CommandOf<"create"> {
    const unnamed = { lease: true, exclusive: true, unnamed: true };
    return createCommand(this.#options.directory, "k", { ...unnamed, [role]: this.id });
  }

  /** Starts a part, and returns the commit that would fill it. */
  beginPart(size: number, session = this.#options.session): CommandOf<"commit"> {
    const { status, writeId } = this.#machine.done(this.create("partOf"), session);
    const fields = { inode: status!.inode, writeId: writeId!, holders: this.#options.holders };
    return commitCommand({ ...fields, ...appended(writeId!, 0, size), release: true });
  }

  /** Writes a part, and returns the command that would store it. */
  part(number: number, size: number): Part {
    const commit = this.beginPart(size);
    this.#machine.done(commit, this.#options.session);
    return { kind: "putPart", upload: this.id, number, inode: commit.inode, attributes: "" };
  }

  put(number: number, size: number): Part {
    const part = this.part(number, size);
    const release = { kind: "release", inode: part.inode } as const;
    this.#machine.allDone([part, release], this.#options.session);
    return part;
  }

  startJoin(session = this.#options.session): void {
    this.#machine.done(this.create("joins"), session);
  }

  joinStep(all: readonly Part[], offset = 0): CommandOf<"joinParts"> {
    const parts = all.slice(0, maxJoinedExtents).map(({ number, inode }) => ({ number, inode }));
    const { version } = this.#machine.inode(this.file);
    return { kind: "joinParts", upload: this.id, inode: this.file, version, parts, offset };
  }

  /** Joins a few parts, and returns the command that would publish them. */
  join(parts: readonly Part[], session = this.#options.session): CommandOf<"publish"> {
    this.startJoin(session);
    this.#machine.done(this.joinStep(parts), session);
    return this.publish();
  }

  publish(): CommandOf<"publish"> {
    const { version } = this.#machine.inode(this.file);
    return {
      kind: "publish",
      inode: this.file,
      parent: this.#options.directory,
      name: "k",
      expected: undefined,
      completes: { upload: this.id, version, result: "done" },
    };
  }

  reap(...numbers: number[]): CommandOf<"reapUpload"> {
    const { idleSinceMs } = uploadOf(this.#machine.state, this.id, "superuser")!;
    return { kind: "reapUpload", upload: this.id, idleSinceMs, numbers };
  }
}
