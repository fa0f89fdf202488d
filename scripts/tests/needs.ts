/**
 * Tests declare machine requirements as title tags, such as `[needs: fuse]`. An unmet requirement
 * fails the run with advice on fixing it, unless it is explicitly disabled.
 */
import { spawnSync } from "node:child_process";
import { accessSync, constants, existsSync } from "node:fs";
import { releasedCommits } from "../../test/support/released-builds.ts";

export const needs = [
  "root",
  "fuse",
  "programs",
  "s3",
  "netns",
  "venv",
  "maven",
  "prometheus",
  "browser",
  "slurm",
  "dask",
  "torch",
  "docker",
  "kubernetes",
  "history",
] as const;
export type Need = (typeof needs)[number];

export interface UnmetNeed {
  readonly need: Need;
  readonly problem: string;
  readonly hint: string;
}

/**
 * Parses the comma-separated `WEIR_TEST_WITHOUT`.
 * @throws Error for an unknown requirement
 */
export function switchedOff(variable: string | undefined): Need[] {
  const words = (variable ?? "")
    .split(",")
    .map((word) => word.trim())
    .filter((word) => word !== "");
  return words.map((word) => {
    const need = needs.find((each) => each === word);
    if (need === undefined) {
      throw new Error(
        `Cannot leave out "${word}" (WEIR_TEST_WITHOUT): expected one or more of ${needs.join(", ")}`,
      );
    }
    return need;
  });
}

/**
 * Returns the requirements tagged in a test's full title.
 * @throws Error for an unknown requirement
 */
export function needsOf(title: string): Need[] {
  return [...title.matchAll(/\[needs: (.*?)\]/g)].map(([, word]) => {
    const need = needs.find((each) => each === word);
    if (need !== undefined) return need;
    throw new Error(`Cannot run "${title}": expected one of ${needs.join(", ")} in each tag`);
  });
}

/** Returns the requirements in `some` that this machine does not meet. */
export function probeNeeds(some: readonly Need[]): UnmetNeed[] {
  return some.flatMap((need) => {
    const unmet = probes[need]();
    return unmet === undefined ? [] : [{ need, ...unmet }];
  });
}

const probes: Record<Need, () => Omit<UnmetNeed, "need"> | undefined> = {
  root: () =>
    process.getuid?.() === 0
      ? undefined
      : { problem: "the run is not root's", hint: "sudo npm test" },
  fuse: () => {
    if (!existsSync("/dev/fuse")) {
      return {
        problem: "/dev/fuse is missing",
        hint: "sudo modprobe fuse (in a container: --device /dev/fuse --cap-add SYS_ADMIN)",
      };
    }
    try {
      accessSync("/dev/fuse", constants.R_OK | constants.W_OK);
    } catch {
      return {
        problem: "/dev/fuse is not accessible to this user",
        hint: `sudo chmod 666 /dev/fuse (for good: echo 'KERNEL=="fuse", MODE="0666"' | sudo tee /etc/udev/rules.d/99-fuse.rules)`,
      };
    }
    return hasProgram("fusermount")
      ? undefined
      : { problem: "fusermount is missing", hint: "sudo apt-get install fuse3" };
  },
  programs: () =>
    withPackages([
      "git",
      "rsync",
      "gcc",
      "make",
      "python3",
      "fio",
      "strace",
      "curl",
      "jq",
      "zsh",
      "fish",
    ]),
  venv: () =>
    withVersion("Python with venv", "3.15", "python3", [
      "-c",
      "import ensurepip, sys; print(sys.version)",
    ]),
  maven: () =>
    withVersion("JDK", "25", "javac", ["--version"]) ??
    withVersion("Maven", "3.10", "mvn", ["--batch-mode", "--version"]),
  s3: () => withPackages(["radosgw", "ceph-mon", "ceph-osd"]),
  netns: () =>
    spawnSync("unshare", ["--net", "true"], { stdio: "ignore" }).status === 0
      ? undefined
      : {
          problem: "this process may not create network namespaces",
          hint:
            process.getuid?.() === 0 ? "start the container with --privileged" : "run it as root",
        },
  prometheus: () => withPackages(["prometheus"]),
  browser: () => (process.env["CHROMIUM"] ? undefined : withPackages(["chromium"])),
  slurm: () => withPackages(["slurmctld", "slurmd"]),
  dask: () =>
    existsSync("/usr/lib/python3/dist-packages/distributed")
      ? undefined
      : {
          problem: "/usr/bin/python3 has no Dask",
          hint: "sudo apt-get install --no-install-recommends python3-distributed",
        },
  // scripts/torch-python.sh installs it. This need lets a run leave out that large download.
  torch: () => probes.venv(),
  docker: () => probes.root(),
  kubernetes: () =>
    process.env["WEIR_TEST_KUBECONFIG"] ||
    (process.getuid?.() === 0 && existsSync("/sys/fs/cgroup/memory"))
      ? undefined
      : {
          problem: "starting a cluster requires root and cgroup v1",
          hint: "select another cluster with WEIR_TEST_KUBECONFIG (docs/internals/testing.md)",
        },
  history: () => {
    const missing = Object.values(releasedCommits).filter(
      (commit) => spawnSync("git", ["cat-file", "-e", `${commit}^{commit}`]).status !== 0,
    );
    if (missing.length === 0) return undefined;
    return {
      problem: `this checkout lacks the released commits ${missing.join(", ")}`,
      hint: "git fetch --unshallow",
    };
  },
};

/** Checks for Debian packages, each of which provides a program of the same name. */
function withPackages(packages: readonly string[]): Omit<UnmetNeed, "need"> | undefined {
  const missing = packages.filter((program) => !hasProgram(program));
  if (missing.length === 0) return undefined;
  const hint = `sudo apt-get install --no-install-recommends ${missing.join(" ")}`;
  return { problem: `${missing.join(", ")} missing`, hint };
}

/** Checks the first version that a program prints. */
function withVersion(
  name: string,
  expected: string,
  program: string,
  args: readonly string[],
): Omit<UnmetNeed, "need"> | undefined {
  const { status, stdout } = spawnSync(program, args, { encoding: "utf8" });
  // The version must start a word, because Debian's Maven prints colour codes.
  const found = status === 0 ? /(?<=^| )\d+(\.\d+)*/.exec(stdout)?.[0] : undefined;
  if (found !== undefined && found.localeCompare(expected, "en", { numeric: true }) >= 0) {
    return undefined;
  }
  return {
    problem: `expected ${name} ${expected} or newer, found ${found ?? "none"}`,
    hint: `install it, and put its ${program} first in PATH`,
  };
}

function hasProgram(program: string): boolean {
  const directories = `${process.env["PATH"] ?? ""}:/usr/sbin:/sbin`.split(":");
  return directories.some((directory) => existsSync(`${directory}/${program}`));
}
