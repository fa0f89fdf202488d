/** Generates the operations of the permissions differential test. */
import * as fc from "fast-check";
import { encodeAcl } from "../../../../src/rpc/inode-rules/acl.ts";
import type { Caller } from "../../../../src/rpc/protocol/namespace.ts";

export const team = 21_050;
export const superuser: Caller = { uid: 0, gid: 0, groups: [] };
export const users: readonly Caller[] = [
  { uid: 21_001, gid: 21_001, groups: [team] },
  { uid: 21_002, gid: 21_002, groups: [team] },
  { uid: 21_003, gid: 21_003, groups: [] },
];

/** One call. Each kind uses only some of the fields. `access` and `default` set an ACL. */
export interface Step {
  readonly kind:
    | "write"
    | "append"
    | "mkdir"
    | "unlink"
    | "removeTree"
    | "rename"
    | "link"
    | "chmod"
    | "chown"
    | "chgrp"
    | "access"
    | "default";
  readonly user: Caller;
  readonly path: string;
  readonly other: string;
  readonly mode: number;
  readonly uid: number;
  readonly gid: number;
  /** In the kernel's format, as hexadecimal digits. */
  readonly acl: string;
  /** The content to write. It is unique, and so identifies the data wherever that ends up. */
  readonly token: string;
}

/** What happens between two syncs. */
export interface Round {
  /** Calls through Weir, up to the first that fails. Written files stay open until the end. */
  readonly steps: readonly Step[];
  /** Calls made directly on the host, before the step with index `outsideAt` or after the last. */
  readonly outside: readonly Step[];
  readonly outsideAt: number;
  /** `killed`: open files are never closed. `cached`: new entries reach the host last. */
  readonly manner: "plain" | "killed" | "cached";
}

const files = ["a", "b", "d/a", "d/b", "e/a"];
const directories = ["d", "e", "f", "d/d"];
const fileModes = [0o600, 0o666, 0o640, 0o660, 0o644, 0o622, 0o604, 0o4755, 0o2775];
const directoryModes = [0o777, 0o700, 0o1777, 0o770, 0o755, 0o2777, 0o711];
const uids = fc.constantFrom(...users.map(({ uid }) => uid));
const bits = fc.constantFrom(0, 5, 7);

const acls = fc
  .tuple(uids, bits, bits, fc.constantFrom(7, 5), bits)
  .map(([id, named, group, mask, other]) => {
    const encoded = encodeAcl([
      { tag: "userObj", permissions: 7 },
      { tag: "user", id, permissions: named },
      { tag: "groupObj", permissions: group },
      { tag: "mask", permissions: mask },
      { tag: "other", permissions: other },
    ]);
    return Buffer.from(encoded).toString("hex");
  });

type Kinds = readonly Step["kind"][];
const changes: Kinds[] = [["chmod"], ["access"], ["chown"], ["chgrp"], ["rename"]];

/** Generates one of `scripts`, as steps of one user. They follow their entry through a rename. */
function stepsOf(
  scripts: readonly Kinds[],
  callers: readonly Caller[],
  paths: readonly string[],
  modes: readonly number[],
): fc.Arbitrary<Step[]> {
  const [path, mode] = [fc.constantFrom(...paths), fc.constantFrom(...modes)];
  return fc
    .record({
      kinds: fc.constantFrom(...scripts),
      user: fc.constantFrom(...callers),
      path,
      mode,
      newMode: mode,
      uid: uids,
      gid: fc.constantFrom(team, 21_003),
      acl: acls,
    })
    .map(({ kinds, newMode, ...fields }) => {
      const other = paths.find((each) => each !== fields.path) ?? fields.path;
      return kinds.map((kind, i) => ({
        ...fields,
        kind,
        other,
        path: kinds.slice(0, i).includes("rename") ? other : fields.path,
        mode: kind === "chmod" ? newMode : fields.mode,
        token: "",
      }));
    });
}

/** Generates rounds in which both sides work on the same two paths, so that they often collide. */
function roundsOn(
  paths: readonly string[],
  modes: readonly number[],
  scripts: readonly Kinds[],
  outside: readonly Kinds[],
): fc.Arbitrary<Round> {
  const length = Math.min(2, paths.length);
  return fc.shuffledSubarray([...paths], { minLength: length, maxLength: length }).chain((pair) =>
    fc.record({
      steps: stepsOf(scripts, [...users, ...users, superuser], pair, modes),
      outside: fc.oneof(
        { weight: 1, arbitrary: fc.constant([]) },
        { weight: 2, arbitrary: stepsOf(outside, [superuser], pair, modes) },
      ),
      outsideAt: fc.nat(3),
      manner: fc.constantFrom("plain", "killed", "cached"),
    }),
  );
}

const fileRounds = roundsOn(
  files,
  fileModes,
  [
    ["write"],
    ["append"],
    ["unlink"],
    ["link"],
    ["write", "chmod"],
    ["write", "rename"],
    ["write", "rename", "chmod"],
    ["write", "rename", "access"],
    ...changes,
  ],
  [["write"], ["unlink"], ["removeTree", "write"], ["removeTree", "write", "chown"], ...changes],
);
const directoryRounds = roundsOn(
  directories,
  directoryModes,
  [["mkdir"], ["mkdir", "chmod"], ["mkdir", "rename"], ["default"], ...changes],
  [["mkdir"], ["removeTree", "mkdir"], ["removeTree", "mkdir", "chown"], ["default"], ...changes],
);
const rootChanges: Kinds[] = [["chmod"], ["access"], ["default"], ["chown"]];

export const histories = fc.record({
  rootMode: fc.constantFrom(0o777, 0o777, 0o1777, 0o770, 0o2775),
  /** Fills the directory before it is mounted. */
  setup: fc
    .tuple(
      ...["d", "e"].map((path) =>
        stepsOf([["mkdir", "chown"]], [superuser], [path], [0o777, 0o1777, 0o770]),
      ),
      ...files.map((path) =>
        stepsOf(
          [[], ["write", "chown"], ["write", "chown", "access"]],
          [superuser],
          [path],
          fileModes,
        ),
      ),
    )
    .map((each) => each.flat()),
  rounds: fc.array(
    fc.oneof(
      { weight: 14, arbitrary: fileRounds },
      { weight: 6, arbitrary: directoryRounds },
      { weight: 1, arbitrary: roundsOn([""], directoryModes, rootChanges, rootChanges) },
    ),
    { minLength: 1, maxLength: 20, size: "max" },
  ),
});

let serial = 0;

/** Gives each step its token, and each new directory a file `id-N` that identifies it. */
export function withTokens(steps: readonly Step[]): Step[] {
  return steps.flatMap((each): Step[] => {
    const step = { ...each, token: `data-${++serial}\n` };
    if (step.kind !== "mkdir") return [step];
    return [step, { ...step, kind: "write", path: `${step.path}/id-${serial}`, mode: 0o644 }];
  });
}
