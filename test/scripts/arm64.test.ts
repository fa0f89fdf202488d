/** Checks on any machine that the npm dependencies with native code can run on arm64 Linux. */
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { cpSync, readFileSync, symlinkSync } from "node:fs";
import { join, resolve } from "node:path";
import { withTempDir } from "../support/temp-dir.ts";

interface Locked {
  readonly version: string;
  readonly optionalDependencies?: object;
  readonly os?: readonly string[];
  readonly cpu?: readonly string[];
}

const { packages } = JSON.parse(readFileSync("package-lock.json", "utf8")) as {
  packages: Record<string, Locked>;
};
const output = (program: string, ...args: string[]) =>
  execFileSync(program, args, { encoding: "utf8" }).trim();
const packageOf = (file: string) => /^.*node_modules\/(@[^/]+\/)?[^/]+/.exec(file)![0];

/** Reads `e_machine` of elf(5). Android's binaries have the same value, but another C library. */
function isForArm64Linux(file: string): boolean {
  const bytes = readFileSync(file);
  const isElf = bytes.toString("latin1", 1, 4) === "ELF";
  return isElf && bytes.readUInt16LE(18) === 183 && !/android|musl/.test(file);
}

describe("native dependencies on arm64", () => {
  it("have a locked arm64 package for each x86-64 package", () => {
    const forX64 = Object.entries(packages).filter(
      ([, { os = ["linux"], cpu }]) => os.includes("linux") && cpu?.includes("x64"),
    );
    assert.ok(forX64.some(([path]) => path.includes("koffi")));
    for (const [path, { version }] of forX64) {
      const twin = packages[path.replace("x64", "arm64")];
      assert.ok(twin?.cpu?.includes("arm64") && twin.version === version, path);
    }
  });

  it("include an arm64 binary otherwise, except for fuse-native and its libfuse", () => {
    const search =
      "-name .cache -prune -o -type f ( -name *.node -o -name *.so -o -name binding.gyp ) -print";
    const files = output("find", "node_modules/", ...search.split(" ")).split("\n");
    const covered = new Set(files.filter(isForArm64Linux).map(packageOf));
    const hasPlatformPackages = (path: string) =>
      Object.keys(packages[path]?.optionalDependencies ?? {}).some((name) =>
        name.includes("linux-arm64"),
      );
    assert.ok(covered.has("node_modules/classic-level"));
    const uncovered = [...new Set(files.map(packageOf))].filter(
      (path) => !covered.has(path) && !packages[path]?.cpu && !hasPlatformPackages(path),
    );
    assert.deepEqual(
      uncovered.filter((path) => !/\/fuse-(native|shared-library)/.test(path)),
      [],
    );
  }).timeout(120_000);

  // Some arm64 packages of msgpackr-extract have binaries only for musl.
  it("fall back to JavaScript in msgpackr if its addon does not load", () => {
    const script = `process.dlopen = () => { throw new Error("no binary"); };
      const { pack, unpack, isNativeAccelerationEnabled } = require("msgpackr");
      isNativeAccelerationEnabled + " " + unpack(pack("ü".repeat(100)))`;
    assert.equal(output(process.execPath, "-p", script), `false ${"ü".repeat(100)}`);
  });

  it("get fuse-native from setup.sh, which compiles a missing binary [needs: fuse]", () =>
    withTempDir(async (directory) => {
      const filter = (path: string) => !/\/(prebuilds|build)$/.test(path);
      for (const path of ["scripts", "package-lock.json", "node_modules/fuse-native"]) {
        cpSync(path, join(directory, path), { recursive: true, filter });
      }
      cpSync("package-lock.json", join(directory, "node_modules/.weir-lock.json"));
      const linked =
        ".package-lock.json fuse-shared-library fuse-shared-library-linux nanoresource napi-macros node-gyp-build";
      for (const name of linked.split(" ")) {
        symlinkSync(resolve("node_modules", name), join(directory, "node_modules", name));
      }
      const setUp = () => output("sh", join(directory, "scripts/setup.sh"));
      assert.match(setUp(), /Compiling fuse-native/);
      const load = `require("${directory}/node_modules/fuse-native").name`;
      assert.equal(output(process.execPath, "-p", load), "Fuse");
      assert.equal(setUp(), "");
    })).timeout(300_000);
});
