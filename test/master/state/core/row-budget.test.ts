import assert from "node:assert/strict";
import { type InodeId, rootInodeId, type SessionId } from "../../../../src/lib/ids.ts";
import type { Command, Request } from "../../../../src/rpc/protocol/commands.ts";
import { checkInvariants } from "../invariants.ts";
import { createCommand, Machine, requestOf } from "../machine-fixture.ts";

describe("the row budget of a request [slow]", () => {
  const caller = { uid: 1000, gid: 1000, groups: [] };
  let machine: Machine;
  let session: SessionId;
  let sequence = 0;
  /** Checking that the caller may see this file reads its 300 links' 300 ancestors. */
  let file: InodeId;

  const send = (commands: Command[], fields: Partial<Request> = {}) => {
    const request = { session, sequence: sequence++, caller, isUntrusted: true, ...fields };
    return machine.apply(requestOf(commands, request)).results[0]!;
  };
  const chmod = (inode: InodeId, mode: number): Command => {
    const unchanged = { uid: undefined, gid: undefined, atime: undefined, mtime: undefined };
    return { kind: "setAttributes", inode, mode, ...unchanged };
  };
  const repeated = (command: Command) => Array.from({ length: 12 }, () => command);

  before(() => {
    machine = Machine.make();
    machine.isChecked = false;
    session = machine.openSession(2 ** 40);
    machine.done(chmod(rootInodeId, 0o777));
    const make = (parent: InodeId, name: string, fileKind: "file" | "directory") =>
      machine.done(createCommand(parent, name, { fileKind, mode: 0o755, writeType: "MUST_CACHE" }))
        .status!.inode;
    const top = make(rootInodeId, "top", "directory");
    let parent = top;
    for (let depth = 0; depth < 300; depth++) parent = make(parent, "d", "directory");
    file = make(parent, "f", "file");
    for (let n = 0; n < 300; n++) machine.done({ kind: "link", inode: file, parent, name: `${n}` });
    machine.done({ kind: "link", inode: file, parent: rootInodeId, name: "f" });
    machine.done(chmod(top, 0));
  });
  after(() => checkInvariants(machine.state));

  for (const atomic of [false, true]) {
    it(`refuses a costly ${atomic ? "atomic " : ""}request, which changes nothing`, () => {
      const before = machine.state.entries("inode/");
      const commands = [createCommand(rootInodeId, "new"), ...repeated(chmod(file, 0o600))];
      const codes = send(commands, { atomic }).map((result) => (result.ok ? "ok" : result.code));
      assert.deepEqual(new Set(codes), new Set(atomic ? ["Cancelled", "TooLarge"] : ["TooLarge"]));
      assert.deepEqual(machine.state.entries("inode/"), before);
    });
  }

  it("is given to each request, also within one entry", () => {
    const requests = repeated(chmod(file, 0o640)).map((command) =>
      requestOf([command], { session, sequence: sequence++, caller, isUntrusted: true }),
    );
    assert.ok(machine.apply(...requests).results.every(([result]) => result!.ok));
  });

  it("does not apply to the leader", () => {
    const results = send(repeated(chmod(file, 0o644)), { session: 0 as SessionId });
    assert.ok(results.every((result) => result.ok));
  });
});
