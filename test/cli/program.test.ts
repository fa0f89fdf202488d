import assert from "node:assert/strict";
import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import type { Command } from "commander";
import { type CliContext, fullName } from "../../src/cli/context.ts";
import { buildProgram, runProgram } from "../../src/cli/program.ts";
import { WeirError } from "../../src/lib/errors.ts";
import { withTempDir } from "../support/temp-dir.ts";

interface Ended {
  readonly status: number;
  readonly stdout: string;
  readonly stderr: string;
}

/** Runs the CLI in this process. `connect` rejects unless the test overrides it. */
async function weir(args: readonly string[], more: Partial<CliContext> = {}): Promise<Ended> {
  let stdout = "";
  let stderr = "";
  const context: CliContext = {
    cwd: "/nonexistent",
    environment: {},
    stdin: (async function* (): AsyncGenerator<Uint8Array> {})(),
    stdout: { write: (data, done) => ((stdout += data.toString()), done?.()) },
    stderr: { write: (text) => (stderr += text) },
    interruption: () => new AbortController().signal,
    connect: () => Promise.reject(new WeirError("Unavailable", "Cannot connect: nobody is there")),
    runPart: () => Promise.reject(new Error("no part runs in these tests")),
    setExitCode: () => undefined,
    ...more,
  };
  return { status: await runProgram(context, "1.2.3", args), stdout, stderr };
}

describe("the weir command", () => {
  it("reports invalid arguments as usage errors, with the expected values", async () => {
    const connect = () => Promise.resolve({ close: () => Promise.resolve() } as never);
    const wrong: readonly (readonly [string[], RegExp])[] = [
      [
        ["policy", "set", "/a", "--sync-interval", "60q"],
        /'60q' is invalid. expected always, never, or a duration/,
      ],
      [["writeback", "retyr"], /unknown command 'retyr', expected one of ls, retry, discard/],
      [["writeback", "retyr", "--all"], /unknown command 'retyr'/],
      [["writeback", "retry"], /expected ids from/],
      [["writeback", "--faild"], /Did you mean --failed/],
      [
        ["fs", "update-mount", "/a", "--read-only", "--read-write"],
        /'--read-write' .* '--read-only'/,
      ],
      [["fs", "update-mount", "/a", "--shared", "--private"], /'--shared' .* '--private'/],
      [["policy", "set", "/é"], /^Cannot set "\/é": expected a policy, such as .*\n$/],
      [["data-jobs", "cancel", "abc"], /"abc": expected a data job id/],
      [["policy", "set", "/a", "--ttl-action", "free"], /"\/a": --ttl-action needs --ttl/],
      [["run"], /expected either a program or --job/],
      [["run", "--job", "1", "ls"], /expected either a program or --job/],
      [["run", "--job", "1", "--out", "/a"], /'--job <job>' cannot be used with .*--out/],
      [["lineage", "recover"], /expected a path or --dry-run/],
      [["token", "create"], /missing required argument 'user'/],
    ];
    await withTempDir(async (directory) => {
      const config = join(directory, "weir.yaml");
      await writeFile(config, "clusterName: test\n");
      for (const [args, said] of wrong) {
        const { status, stderr } = await weir([...args, "--config", config], { connect });
        assert.match(stderr, said);
        assert.equal(status, 64);
      }
    });
  });

  it("sets write and read types per mount", async () => {
    const ran: string[][] = [];
    const runPart = (_: string, args: readonly string[]) =>
      Promise.resolve(void ran.push([...args]));
    const types = "write_type=THROUGH,read_type=NO_CACHE";
    const mount = ["fuse", "mount", "/m", "--foreground", "--config", "c.yaml", "-o"];
    await weir([...mount, types], { runPart });
    assert.deepEqual(ran[0]!.slice(2), ["--mount", "/m", "--options", types]);
    assert.equal((await weir([...mount, "read-type=NO_CACHE"], { runPart })).status, 64);
  });

  it("reports missing files and files of the wrong kind concisely", async () => {
    await withTempDir(async (directory) => {
      await writeFile(join(directory, "weir.yaml"), "");
      await writeFile(join(directory, "text.md"), "# Title\n\n```\nno key\n```\nmore: 1\n");
      const none = join(directory, "none");
      const wrong: readonly (readonly [string[], string])[] = [
        [["backup", "create", "none/x"], `back up to "none/x": there is no directory "${none}"`],
        [["backup", "ls", "none"], `list the backups in "${none}": no such file or directory`],
        [
          ["backup", "ls", "text.md"],
          `list the backups in "${directory}/text.md": not a directory`,
        ],
        [["backup", "verify", "none"], `open the backup "${none}": no such file or directory`],
        [["fsck", "none"], `check "${none}": no such file or directory`],
        [
          ["journal", "verify", "none"],
          `read a journal in "${none}": there are no segments, expected the data directory of a master`,
        ],
        [["status", "-c", "none"], `read the configuration "${none}": no such file or directory`],
        [
          ["status", "-c", "text.md"],
          `read "${directory}/text.md" as YAML: multiline implicit key at line 3, column 1`,
        ],
      ];
      for (const [args, said] of wrong) {
        assert.equal((await weir(args, { cwd: directory })).stderr, `Cannot ${said}\n`);
      }
    });
  });

  it("prints its version and its help with examples", async () => {
    assert.equal((await weir(["--version"])).stdout, "1.2.3\n");
    const help = await weir(["--help"]);
    assert.equal(help.status, 0);
    assert.match(help.stdout, /Examples:\n {2}\$ weir start/);
  });

  const program = buildProgram({ environment: {} } as CliContext, "");
  const shownBelow = (command: Command) => command.createHelp().visibleCommands(command);
  const allBelow = (command: Command): Command[] =>
    shownBelow(command).flatMap((each) => [each, ...allBelow(each)]);

  it("names every command in a help text that fits on a screen", async () => {
    const { stdout } = await weir(["--help"]);
    const lines = stdout.trimEnd().split("\n");
    assert.ok(lines.length <= 40 && lines.every((line) => line.length <= 80), stdout);
    const listed = lines.flatMap(
      (line) =>
        /^ {2}[A-Z]\w+: +(.*)/.exec(line)?.[1]?.split(", ") ??
        /^ {2}([a-z][\w-]+) {2}/.exec(line)?.[1] ??
        [],
    );
    assert.deepEqual(
      listed.sort(),
      shownBelow(program)
        .map((each) => each.name())
        .sort(),
    );
  });

  for (const command of allBelow(program)) {
    const name = fullName(command);
    it(`shows examples in the help of ${name} [slow]`, async () => {
      const help = await weir([...name.split(" ").slice(1), "--help"]);
      assert.equal(help.status, 0);
      assert.match(help.stdout, new RegExp(`Examples:\n {2}\\$ ${name}`));
      const hasNoResult = /^weir (completion|journal skip|slurm \w+)$/.test(name);
      if (command.commands.length === 0 && !hasNoResult) assert.match(help.stdout, /--json/);
    });
  }

  for (const [args, wanted] of [
    [["no-such"], /^Cannot run weir: unknown command 'no-such' \(see weir --help\)\n$/],
    [
      ["fs", "cat"],
      /^Cannot run weir: missing required argument 'path' \(see weir fs cat --help\)\n$/,
    ],
    [["fs", "ls", "--colour"], /^Cannot run weir: unknown option '--colour'/],
    [
      ["fs", "put", "a", "/a", "--write-replicas", "0"],
      /^Cannot run weir: .* expected a number from 1 to 8/,
    ],
    [["fs", "put", "a", "/a", "--write-type", "FAST"], /^Cannot run weir: .* MUST_CACHE/],
    [
      ["fs", "mount", "/a", "file:///a", "--option", "x"],
      /^Cannot run weir: .* expected key=value/,
    ],
    [["policy", "set", "/a", "--quota-bytes", "10 giga"], /^Cannot run weir: .* expected a size/],
    [
      ["policy", "set", "/a", "--ttl", "soon"],
      /^Cannot run weir: .*expected a duration such as 90s, 10min, 12h or 7d/,
    ],
    [["policy", "set", "/a", "--write-type", "FAST"], /^Cannot run weir: .*MUST_CACHE/],
    [
      ["policy", "clear", "/a", "pins"],
      /^Cannot run weir: .*"pins" is not a policy, expected one of pin/,
    ],
    [["policy", "set", "/a", "--umask", "8"], /^Cannot run weir: .*expected an octal mode/],
    [["start", "--ports", "80"], /^Cannot run weir: .* expected default or auto/],
    [
      ["run", "--record-only", "--", "ls"],
      /^Cannot record a job without outputs: expected --out PATH\n$/,
    ],
    [["run", "--", "ls"], /^Cannot record a job without outputs: expected --out PATH\n$/],
    [["run", "--timeout", "600", "ls"], /^Cannot run weir: .*expected a duration such as/],
    [["policy", "get", "/a", "--sync", "--own"], /cannot be used with/],
    [["fs", "load", "/a", "--metadata-only", "--background"], /cannot be used with/],
    [["fs", "load", "/a", "--metadata-only", "--limit", "1MB"], /cannot be used with/],
    [["journal", "inspect", "a", "--export", "--decode"], /cannot be used with/],
    [["lineage", "graph", "/a", "--format", "svg"], /^Cannot run weir: .* table, json, dot/],
  ] as const) {
    it(`rejects "${args.join(" ")}" in one line with the usage exit status`, async () => {
      const { status, stderr } = await weir(args);
      assert.match(stderr, wanted);
      assert.equal(stderr.split("\n").length, 2);
      assert.equal(status, 64);
    });
  }

  it("explains how to specify a cluster if none is configured", async () => {
    const { status, stderr } = await weir(["fs", "ls", "/"]);
    assert.equal(status, 78);
    assert.match(stderr, /^Cannot find a cluster: .*Hint: .*--config FILE\n$/);
  });

  it("rejects an unknown configuration key by name", async () => {
    await withTempDir(async (directory) => {
      await writeFile(join(directory, "weir.yaml"), "masterz: []\n");
      const { status, stderr } = await weir(["fs", "ls", "/"], { cwd: directory });
      assert.equal(status, 78);
      assert.match(stderr, /"masterz" is not a configuration key/);
    });
  });

  it("uses a running local cluster's configuration unless ./weir.yaml or the flag is present", async () => {
    await withTempDir(async (directory) => {
      const used: number[] = [];
      const connect: CliContext["connect"] = (config) => {
        used.push(config.masters[0]!.rpcPort);
        return Promise.reject(new WeirError("Unavailable", "Cannot connect"));
      };
      const { mkdir } = await import("node:fs/promises");
      await mkdir(join(directory, ".weir"));
      const withPort = (port: number) => `masters: [{ name: m, rpcPort: ${String(port)} }]\n`;
      await writeFile(join(directory, ".weir", "weir.yaml"), withPort(1001));
      await weir(["fs", "ls"], { cwd: directory, connect });
      await writeFile(join(directory, "weir.yaml"), withPort(1002));
      await weir(["fs", "ls"], { cwd: directory, connect });
      await writeFile(join(directory, "other.yaml"), withPort(1003));
      await weir(["fs", "ls"], {
        cwd: directory,
        connect,
        environment: { WEIR_CONFIG: "other.yaml" },
      });
      await weir(["fs", "ls", "--config", ".weir/weir.yaml"], { cwd: directory, connect });
      assert.deepEqual(used, [1001, 1002, 1003, 1001]);
    });
  });

  it("exits with the status that corresponds to the error code", async () => {
    await withTempDir(async (directory) => {
      await writeFile(join(directory, "weir.yaml"), "");
      for (const [code, status] of [
        ["NotFound", 2],
        ["Unavailable", 69],
        ["Lost", 14],
        ["Internal", 70],
      ] as const) {
        const connect = () => Promise.reject(new WeirError(code, `Cannot do it: ${code}`));
        const ended = await weir(["fs", "cat", "/a"], { cwd: directory, connect });
        assert.deepEqual([ended.status, ended.stderr], [status, `Cannot do it: ${code}\n`]);
      }
    });
  });

  it("rejects a relative path before contacting the cluster", async () => {
    await withTempDir(async (directory) => {
      await writeFile(join(directory, "weir.yaml"), "");
      const connect = () => Promise.resolve({ close: () => Promise.resolve() } as never);
      const ended = await weir(["fs", "cat", "a.txt"], { cwd: directory, connect });
      assert.equal(ended.status, 64);
      assert.match(ended.stderr, /^Cannot read "a.txt": expected an absolute path/);
    });
  });

  it("shows paths in error messages as the text that was typed", async () => {
    await withTempDir(async (directory) => {
      await writeFile(join(directory, "weir.yaml"), "");
      const path = Buffer.from("/grün", "utf8").toString("latin1");
      const connect = () =>
        Promise.reject(new WeirError("NotFound", `Cannot read "${path}": no such name`));
      const ended = await weir(["fs", "cat", "/grün"], { cwd: directory, connect });
      assert.equal(ended.stderr, 'Cannot read "/grün": no such name\n');
    });
  });

  it("replaces inode numbers in errors with the paths that were typed", async () => {
    const failing = (message: string) => () =>
      Promise.reject(new WeirError("AlreadyExists", message));
    const client = {
      mkdir: failing('Cannot create "dir" in directory 1: it exists'),
      rename: failing('Cannot rename "b" to "c": it exists'),
      stat: () => Promise.resolve({ kind: "file" }),
      close: () => Promise.resolve(),
    };
    await withTempDir(async (directory) => {
      await writeFile(join(directory, "weir.yaml"), "");
      const connect = () => Promise.resolve(client as never);
      const made = await weir(["fs", "mkdir", "/a/dir"], { cwd: directory, connect });
      assert.deepEqual([made.status, made.stderr], [3, 'Cannot create "/a/dir": it exists\n']);
      const moved = await weir(["fs", "mv", "/ä/b", "/c"], { cwd: directory, connect });
      assert.equal(moved.stderr, 'Cannot rename "/ä/b" to "/c": it exists\n');
    });
  });

  it("accepts several sources for a target directory, and continues after one fails", async () => {
    const done: string[][] = [];
    const time = { sec: 0, nsec: 0 };
    const status = {
      kind: "file",
      mode: 0o644,
      inode: 2,
      version: 1,
      atime: time,
      mtime: time,
      ctime: time,
    };
    const operation =
      (what: string) =>
      (...paths: (string | object)[]) => {
        const named = paths.filter((each) => typeof each === "string");
        if (named.some((path) => path.includes("gone"))) {
          const said = `Cannot find "${named[0]!}": no such name`;
          return Promise.reject(new WeirError("NotFound", said));
        }
        done.push([what, ...named]);
        return Promise.resolve(status);
      };
    const client = {
      mkdir: operation("mkdir"),
      rename: operation("rename"),
      link: operation("link"),
      symlink: operation("symlink"),
      remove: operation("remove"),
      makeNode: operation("node"),
      stat: (path: string) => Promise.resolve({ kind: path === "/d" ? "directory" : "file" }),
      close: () => Promise.resolve(),
    };
    await withTempDir(async (directory) => {
      await writeFile(join(directory, "weir.yaml"), "");
      const connect = () => Promise.resolve(client as never);
      const fs = async (...args: string[]) => {
        done.length = 0;
        const ended = await weir(["fs", ...args], { cwd: directory, connect });
        return { ...ended, done: [...done] };
      };
      for (const [args, wanted] of [
        [
          ["mkdir", "/a", "/b"],
          [
            ["mkdir", "/a"],
            ["mkdir", "/b"],
          ],
        ],
        [["mknod", "/a", "p"], [["node", "/a"]]],
        [
          ["mv", "/a", "/x/b/.", "/d/"],
          [
            ["rename", "/a", "/d/a"],
            ["rename", "/x/b", "/d/b"],
          ],
        ],
        [["mv", "/a", "/f"], [["rename", "/a", "/f"]]],
        [["mv", "-T", "/a", "/d"], [["rename", "/a", "/d"]]],
        [["ln", "/a", "/d"], [["link", "/a", "/d/a"]]],
        [["ln", "-s", "../a", "/d"], [["symlink", "../a", "/d/a"]]],
      ] as const) {
        const ended = await fs(...args);
        assert.deepEqual([ended.status, ended.stderr, ended.done], [0, "", wanted]);
      }
      const several = await fs("mv", "/a", "/b", "/f");
      assert.deepEqual(several.done, []);
      assert.match(several.stderr, /^Cannot put 2 paths at "\/f": expected an existing directory/);
      const partly = await fs("rm", "/gone1", "/a", "/gone2", "/b");
      assert.deepEqual(partly.done, [
        ["remove", "/a"],
        ["remove", "/b"],
      ]);
      const said = 'Cannot remove "/gone1": no such name\nCannot remove "/gone2": no such name\n';
      assert.deepEqual([partly.status, partly.stderr], [2, said]);
      assert.equal((await fs("rm", "-f", "/gone1")).status, 0);
      const made = await fs("mkdir", "--json", "/a");
      assert.equal((JSON.parse(made.stdout) as { path: string }).path, "/a");
    });
  });

  it("prints no partial JSON array for a missing directory", async () => {
    const client = {
      stat: () => Promise.reject(new WeirError("NotFound", 'Cannot find "/nope": no such file')),
      close: () => Promise.resolve(),
    };
    await withTempDir(async (directory) => {
      await writeFile(join(directory, "weir.yaml"), "");
      const connect = () => Promise.resolve(client as never);
      const ended = await weir(["fs", "ls", "--json", "/nope"], { cwd: directory, connect });
      assert.deepEqual(ended, {
        status: 2,
        stdout: "",
        stderr: 'Cannot list "/nope": no such file\n',
      });
    });
  });

  for (const entries of [0, 1, 2]) {
    it(`lists a directory of ${String(entries)} names as one JSON array`, async () => {
      const time = { sec: 0, nsec: 0 };
      const status = { kind: "directory", mode: 0o755, atime: time, mtime: time, ctime: time };
      const client = {
        stat: () => Promise.resolve(status),
        list: () => Array.from({ length: entries }, () => ({ name: "n", status })).values(),
        close: () => Promise.resolve(),
      };
      await withTempDir(async (directory) => {
        await writeFile(join(directory, "weir.yaml"), "");
        const connect = () => Promise.resolve(client as never);
        const { stdout } = await weir(["fs", "ls", "--json"], { cwd: directory, connect });
        assert.equal((JSON.parse(stdout) as unknown[]).length, entries);
      });
    });
  }

  it("mounts with options from a file and from variables, so that ps shows no secret", async () => {
    const mounted: unknown[] = [];
    const client = {
      mounts: { add: (...args: unknown[]) => Promise.resolve(mounted.push(args)) },
      close: () => Promise.resolve(),
    };
    await withTempDir(async (directory) => {
      await writeFile(join(directory, "weir.yaml"), "");
      await writeFile(join(directory, "o"), "# keys\naccessKey=a\n\nsecretKey=b=c\nregion=x\n");
      const context = {
        cwd: directory,
        connect: () => Promise.resolve(client as never),
        environment: { REGION: "north\r" },
      };
      const mount = ["fs", "mount", "/p", "s3://p", "--option-file", "o"];
      await weir([...mount, "--option", "region=@env:REGION"], context);
      const options = { accessKey: "a", secretKey: "b=c", region: "north" };
      const defaults = { asOf: undefined, shared: undefined, source: undefined };
      const flags = { readOnly: false, immutable: false, overlap: false, ...defaults };
      assert.deepEqual(mounted, [["/p", "s3://p", { ...flags, options }]]);

      const unset = await weir([...mount, "--option", "region=@env:NONE"], context);
      assert.equal(unset.status, 64);
      assert.match(unset.stderr, /^Cannot mount "s3:\/\/p" at "\/p": .*no variable "NONE"\n$/);
      await writeFile(join(directory, "key"), "hush\n");
      await weir([...mount, "--option", "secretKey=@file:key"], context);
      assert.match(JSON.stringify(mounted[1]), /"secretKey":"hush"/);
      for (const key of ["secretKey", "cold.token"]) {
        const literal = await weir([...mount, "--option", `${key}=hush`], context);
        assert.match(literal.stderr, /^(?!.*hush).*@env:NAME.*@file:PATH/);
      }
      await writeFile(join(directory, "o"), "secret\n");
      const wrong = await weir(mount, context);
      assert.match(wrong.stderr, /line 1 is not key=value\n$/);
      assert.doesNotMatch((await weir(["fs", "mount", "--help"])).stdout, /default: \{/);
      assert.doesNotMatch((await weir(["run", "--record-only", "--help"])).stdout, /default: [[{]/);
    });
  });

  it("reports that no cluster is running when there is nothing to stop", async () => {
    const { status, stderr } = await weir(["stop"]);
    assert.equal(status, 2);
    assert.match(stderr, /^Cannot stop: no cluster runs here/);
  });
});
