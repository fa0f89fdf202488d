/** Checks clients/r, and runs the code of its guide, on a cluster from `weir start`. */
import assert from "node:assert/strict";
import { execFileSync, spawnSync } from "node:child_process";
import { mkdtempSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { commandBlock } from "../../support/page-commands.ts";
import { installR } from "./install.ts";

const timeoutMs = 900_000;
const example = (name: string) => commandBlock("guides/r.md", name);

describe("The R package", function () {
  this.timeout(timeoutMs);
  let directory: string;
  let environment: NodeJS.ProcessEnv;

  function shell(script: string): string {
    const options = { cwd: directory, env: environment, timeout: timeoutMs };
    const { status, stdout } = spawnSync("sh", ["-ec", `exec 2>&1\n${script}`], options);
    assert.equal(status, 0, String(stdout));
    return String(stdout);
  }

  function runR(code: string): string {
    writeFileSync(join(directory, "session.R"), code);
    return shell("Rscript session.R");
  }

  before(() => {
    directory = mkdtempSync(join(tmpdir(), "weir-r-"));
    execFileSync("sh", ["scripts/build.sh", "programs"]);
    const prefix = installR();
    symlinkSync(resolve("clients"), join(directory, "clients"));
    environment = {
      PATH: `${directory}/bin:${prefix}/bin:${process.env["PATH"] ?? ""}`,
      HOME: directory,
      LANG: "C.UTF-8",
      TZ: "UTC",
      // Each of arrow's threads holds batches, so its memory would depend on the number of cores.
      OMP_NUM_THREADS: "2",
      R_LIBS: join(directory, "library"),
    };
    shell("mkdir bin library");
    symlinkSync(resolve("dist/programs/cli/main.js"), join(directory, "bin/weir"));
    const exported = shell(`weir start --detach --no-fuse --ports auto\n${example("")}\nenv`);
    for (const [, name, value] of exported.matchAll(/^(AWS_\w+)=(.*)$/gm))
      environment[name!] = value;
  });

  after(() => {
    shell("if [ -d .weir ]; then weir stop; weir destroy --yes; fi");
    rmSync(directory, { recursive: true, force: true });
  });

  it("has current manual pages", () => {
    shell(
      `cp -r clients/r copy; Rscript -e 'roxygen2::roxygenise("copy")'; diff -r clients/r copy`,
    );
  });

  it("passes R CMD check, with all of its tests", () => {
    const output = shell(`
      # An empty repository keeps the check from downloading the index of CRAN.
      mkdir -p cran/src/contrib; touch cran/src/contrib/PACKAGES
      echo "options(repos = c(CRAN = 'file://$PWD/cran'))" >.Rprofile
      R CMD build clients/r
      export R_WEIR_TEST_CLUSTER=true WEIR_CONFIG=$PWD/.weir/weir.yaml _R_CHECK_TESTS_NLINES_=0
      R CMD check --no-manual weir_*.tar.gz
      cat weir.Rcheck/tests/testthat.Rout`);
    assert.match(output, /^Status: OK$/m, output);
    assert.match(output, /FAIL 0 \| WARN 0 \| SKIP 0 \| PASS [1-9]/, output);
  });

  it("runs the guide's examples of files and lineage", () => {
    assert.match(runR(example("Files")), /cars\.csv +file/);
    assert.match(runR(example("Lineage")), /4 26\.66364/);
  });

  it("aggregates data several times larger than its peak memory", () => {
    runR(example("Data frames larger than memory"));
    const output = runR(`${example("Data frames larger than memory (2)")}
      writeLines(grep("VmHWM", readLines("/proc/self/status"), value = TRUE))
      cat("Bytes:", sum(weir_list("/demo/power", recursive = TRUE)$size), "\\n")
      day <- arrow::read_parquet("day.parquet")
      expected <- as.vector(tapply(day$volts * day$amps, day$sensor, mean))
      stopifnot(totals$rows == 32e6, all.equal(totals$watts, expected))`);
    const peakBytes = 1024 * Number(/VmHWM:\s+(\d+)/.exec(output)![1]);
    const dataBytes = Number(/Bytes: (\S+)/.exec(output)![1]);
    console.log(`      ${dataBytes} bytes of Parquet, peak resident memory ${peakBytes} bytes`);
    assert.ok(dataBytes > 3 * peakBytes, output);
  });
});
