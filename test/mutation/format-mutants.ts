/** Changes that are harmless in one build, but make the masters of two releases diverge. */
import type { Mutant } from "./mutant.ts";

const suites = ["test/compat/effects.test.ts"];

export const formatMutants: readonly Mutant[] = [
  {
    name: "changes the effect of chmod without a gate on the cluster version",
    file: "src/master/state/commands/namespace/attributes.ts",
    find: "const modeNow = modeAfter(context, inode, command);",
    replace:
      'const modeNow = modeAfter(context, inode, command) & (inode.kind === "file" ? 0o6777 : 0o7777);',
    suites,
  },
  {
    name: "stores another field in new inodes without a gate on the cluster version",
    file: "src/master/state/context/context.ts",
    find: "rdev: attributes.rdev,",
    replace: "rdev: attributes.rdev, movedIndex: 0,",
    suites,
  },
];
