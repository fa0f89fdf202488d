/** Tests the codec against requests and replies captured from Linux 6.18 on x86-64. */
import assert from "node:assert/strict";
import type { InodeId, SessionId } from "../../../src/lib/ids.ts";
import { endless } from "../../../src/rpc/inode-rules/locks.ts";
import { negotiate } from "../../../src/fuse/kernel/protocol/negotiation.ts";
import {
  attrReply,
  createReply,
  DirectoryReply,
  entryReply,
  initReply,
  lockReply,
  seal,
  sizeReply,
} from "../../../src/fuse/kernel/protocol/replies.ts";
import { type Body, decodeBody, decodeHeader } from "../../../src/fuse/kernel/protocol/requests.ts";
import { statusOfFile } from "../status.ts";

const bytes = (hex: string) => Buffer.from(hex.replace(/\s/g, ""), "hex");

const lockHead = "0600000000000000 0200000000000000 0000000000000000 6a0f000000000000";
const lockBody = {
  ...({ kind: "setlk", handle: 5, start: 10 } as const),
  owner: "\xef\xcd\xab\x89\x67\x45\x23\x01",
} as const;

/** The header fields after `unique` are the node, uid, gid and thread id. */
const requests: readonly (readonly [string, Body])[] = [
  [
    "2a000000 01000000 0600000000000000 0100000000000000 0000000000000000 6a0f000000000000 6100",
    { kind: "lookup", name: "a" },
  ],
  [
    "38000000 03000000 0400000000000000 0100000000000000 0000000000000000 4d0f000000000000 00000000000000000000000000000000",
    { kind: "getattr", handle: undefined },
  ],
  [
    "31000000 06000000 3000000000000000 0100000000000000 0000000000000000 6e0f000000000000 7300 74617267657400",
    { kind: "symlink", name: "s", target: "target" },
  ],
  [
    "32000000 09000000 2000000000000000 0100000000000000 0000000000000000 6c0f000000000000 e8010000 12000000 6400",
    { kind: "mkdir", name: "d", mode: 0o750, umask: 0o22, device: 0 },
  ],
  [
    "32000000 0d000000 2a00000000000000 0100000000000000 0000000000000000 6d0f000000000000 0200000000000000 6200",
    { kind: "link", name: "b", inode: 2 as InodeId },
  ],
  [
    "50000000 0f000000 1a00000000000000 0200000000000000 0000000000000000 6b0f000000000000 0200000000000000 0000000000000000 00100000 00000000 0000000000000000 0080000000000000",
    { kind: "read", handle: 2, offset: 0, size: 4096 },
  ],
  [
    "56000000 10000000 0e00000000000000 0200000000000000 0000000000000000 6a0f000000000000 0100000000000000 0000000000000000 06000000 00000000 0000000000000000 0180000000000000 68656c6c6f0a",
    {
      ...({ kind: "write", handle: 1, offset: 0, isAppended: false } as const),
      data: Buffer.from("hello\n"),
      killsSetId: false,
      isSynchronous: false,
      isDirect: false,
    },
  ],
  [
    "3c000000 15000000 d400000000000000 0200000000000000 0000000000000000 820f000000000000 05000000 00000000 757365722e6100 76616c7565",
    { kind: "setxattr", name: "user.a", value: Uint8Array.from(Buffer.from("value")), flags: 0 },
  ],
  [
    "3a000000 23000000 0800000000000000 0100000000000000 0000000000000000 6a0f000000000000 41820000 b6810000 12000000 00000000 6100",
    { kind: "create", name: "a", flags: 0x8241, mode: 0o100666, umask: 0o22 },
  ],
  [
    "48000000 2b000000 7200000000000000 0200000000000000 0000000000000000 760f000000000000 0400000000000000 0000000000000000 6400000000000000 0000000000000000",
    { kind: "fallocate", handle: 4, offset: 0, length: 100, mode: 0 },
  ],
  [
    "3c000000 2d000000 3800000000000000 0100000000000000 0000000000000000 700f000000000000 0300000000000000 0100000000000000 6100 6300",
    { kind: "rename", name: "a", newParent: 3 as InodeId, newName: "c", flags: 1 },
  ],
  [
    "60000000 2f000000 bc00000000000000 0200000000000000 0000000000000000 7f0f000000000000 0700000000000000 0000000000000000 0700000000000000 0800000000000000 0000000000000000 6400000000000000 0000000000000000",
    {
      kind: "copyFileRange",
      from: { handle: 7, offset: 0 },
      to: { handle: 8, offset: 0 },
      length: 100,
    },
  ],
  // fcntl(2) with F_SETLKW, flock(2) with LOCK_UN, and the close of a locked file.
  [
    `58000000 21000000 ${lockHead} 0500000000000000 efcdab8967452301 0a00000000000000 ffffffffffffff7f 01000000 2a000000 00000000 00000000`,
    { ...lockBody, end: 2 ** 63, type: "write", process: 42, family: "fcntl", waits: true },
  ],
  [
    `58000000 20000000 ${lockHead} 0500000000000000 efcdab8967452301 0a00000000000000 1300000000000000 02000000 00000000 01000000 00000000`,
    { ...lockBody, end: 19, type: "unlock", process: 0, family: "flock", waits: false },
  ],
  [
    `40000000 19000000 ${lockHead} 0500000000000000 0000000000000000 efcdab8967452301`,
    { kind: "flush", handle: 5, owner: lockBody.owner },
  ],
  [
    `40000000 12000000 ${lockHead} 0500000000000000 0280000002000000 efcdab8967452301`,
    { kind: "release", handle: 5, flockOwner: lockBody.owner },
  ],
  // utimensat(2) with one time, and futimens(3) with none.
  [
    `80000000 04000000 6800000000000000 0200000000000000 0000000000000000 750f000000000000 2000000000000000 ${"00".repeat(32)} 7f436d3800000000 0000000000000000 00000000 80b2e60e 00000000 ${"00".repeat(20)}`,
    setattr({ mtime: { sec: 946684799, nsec: 250_000_000 } }),
  ],
  [
    `80000000 04000000 6800000000000000 0200000000000000 0000000000000000 750f000000000000 b001000000000000 ${"00".repeat(80)}`,
    setattr({ atime: "now", mtime: "now" }),
  ],
  [
    "30000000 fe000000 6800000000000000 0200000000000000 0000000000000000 750f000000000000 0000000000000000",
    { kind: "unknown" },
  ],
];

function setattr(changes: object): Body {
  const nothing = { handle: undefined, size: undefined, mode: undefined, uid: undefined };
  const others = { gid: undefined, atime: undefined, mtime: undefined, killsSetId: false };
  return { kind: "setattr", ...nothing, ...others, ...changes };
}

describe("FUSE protocol messages", () => {
  it("are decoded as Linux encodes them", () => {
    for (const [hex, body] of requests) assert.deepEqual(decodeBody(bytes(hex)), body, hex);
    assert.deepEqual(decodeHeader(bytes(requests[0]![0])), {
      unique: 6,
      opcode: 1,
      node: 1,
      generation: 0,
      uid: 0,
      gid: 0,
      pid: 3946,
    });
  });

  it("are rejected if truncated", () => {
    for (const [hex] of requests.slice(0, -1)) {
      const whole = bytes(hex);
      const cut = whole.subarray(0, 41);
      assert.throws(() => decodeBody(cut), { code: "ProtocolError" });
      cut.writeUInt32LE(cut.length);
      assert.throws(() => decodeBody(cut), { code: "ProtocolError" });
    }
  });

  it("negotiate common features, and reject a kernel that is too old", () => {
    const offered = { kind: "init", major: 7, minor: 45, maxReadahead: 0x20000 } as const;
    const flags = { flags: 0x73fffffb, flags2: 0x5fd };
    const hex = `68000000 1a000000 0200000000000000 ${"00".repeat(24)} 07000000 2d000000 00000200 fbffff73 fd050000 ${"00".repeat(44)}`;
    assert.deepEqual(decodeBody(bytes(hex)), { ...offered, ...flags });
    const wanted = { maxBytes: 2 ** 20, areLocksShared: true, usesPassthrough: true };
    const agreed = negotiate({ ...offered, ...flags }, wanted)!;
    const reply = initReply(7, agreed);
    seal(reply, 2);
    assert.equal(
      reply.toString("hex"),
      bytes(
        `50000000 00000000 0200000000000000 07000000 2d000000 00000200 7ba4f450 4000 3000 00001000 01000000 0001 0000 30000000 01000000 ${"00".repeat(24)}`,
      ).toString("hex"),
    );
    assert.equal(negotiate({ ...offered, ...flags, flags: 0 }, wanted)!.flags, 0);
    assert.equal(negotiate({ ...offered, ...flags, minor: 30 }, wanted), undefined);
    const large = negotiate({ ...offered, ...flags }, { ...wanted, readMemoryBytes: 2 ** 29 })!;
    assert.deepEqual([large.maxBackground, large.congestion], [256, 192]);
    const lockFlags = 0b100_0000_0010;
    const alone = negotiate({ ...offered, ...flags }, { ...wanted, areLocksShared: false })!;
    assert.equal(agreed.flags ^ alone.flags, lockFlags, "locks stay with the kernel");
  });

  it("encode all inode attributes, including times before 1970 and device numbers", () => {
    const status = {
      ...statusOfFile(2 ** 33 + 5),
      ...({ kind: "charDevice", mode: 0o640, rdev: 240 * 2 ** 32 + 70_000, nlink: 3 } as const),
      uid: 1000,
      gid: 1001,
      size: 2 ** 32 + 1,
      mtime: { sec: -1, nsec: 999_999_999 },
    };
    const attributes =
      "0500000002000000 0100000001000000 0800800000000000 0a00000000000000 ffffffffffffffff 0c00000000000000 01000000 ffc99a3b 03000000 a0210000 03000000 e8030000 e9030000 70f01011 00000200 00000000";
    const lifetimes = { nameMs: 1500, attributesMs: 250 };
    assert.equal(
      entryReply(status, lifetimes).subarray(16).toString("hex"),
      bytes(
        `0500000002000000 0000000000000000 0100000000000000 0000000000000000 0065cd1d 80b2e60e ${attributes}`,
      ).toString("hex"),
    );
    assert.equal(
      attrReply(status, lifetimes).subarray(16).toString("hex"),
      bytes(`0000000000000000 80b2e60e 00000000 ${attributes}`).toString("hex"),
    );
    const created = createReply(status, lifetimes, { handle: 9, flags: 2 });
    assert.equal(created.subarray(-16).toString("hex"), "09000000000000000200000000000000");
    assert.equal(sizeReply(7).subarray(16).toString("hex"), "0700000000000000");
  });

  it("describe a conflicting lock, up to the kernel's maximum offset", () => {
    const lock = { family: "fcntl", owner: "", session: 1 as SessionId, process: 42 } as const;
    const whole = lockReply({ ...lock, from: 10, to: endless, isExclusive: true });
    const hex = "0a00000000000000 ffffffffffffff7f 01000000 2a000000";
    assert.equal(whole.subarray(16).toString("hex"), bytes(hex).toString("hex"));
    const part = lockReply({ ...lock, from: 10, to: 20, isExclusive: false });
    assert.equal(part.readUInt32LE(24), 19);
    assert.equal(lockReply(undefined).readUInt32LE(32), 2, "nobody is");
  });

  it("contain as many directory entries as fit", () => {
    const plain = new DirectoryReply(Buffer.alloc(512, 0xff), 64, undefined);
    const file = statusOfFile(7);
    assert.ok(plain.add("a", file, 3, file));
    assert.ok(plain.add("12345678", file, 4, file));
    assert.ok(!plain.add("c", file, 5, file));
    assert.equal(
      plain.bytes.subarray(16).toString("hex"),
      bytes(
        "0700000000000000 0300000000000000 01000000 08000000 6100000000000000 0700000000000000 0400000000000000 08000000 08000000 3132333435363738",
      ).toString("hex"),
    );
    const withAttributes = new DirectoryReply(Buffer.alloc(512, 0xff), 320, {
      nameMs: 1,
      attributesMs: 1,
    });
    assert.ok(withAttributes.add(".", { inode: 1 as InodeId, kind: "directory" }, 1));
    assert.ok(withAttributes.add("a", file, 2, file));
    const reply = withAttributes.bytes.subarray(16);
    // The kernel expects no inode for `.`.
    assert.equal(reply.readUInt32LE(0), 0);
    assert.equal(reply.readUInt32LE(160), 7);
    assert.equal(reply.length, 320);
  });
});
