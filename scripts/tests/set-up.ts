/** Installs, builds and starts what tests need, each thing once and only when a test needs it. */
import { s3Server } from "../../test/support/servers/s3-server.ts";
import { usesSources } from "./compiled.ts";
import { runCommand } from "./execute.ts";
import type { Group } from "./groups.ts";
import { type Need, probeNeeds } from "./needs.ts";

const budgetMs = 15 * 60_000;

export class SetUp {
  readonly #off: readonly Need[];
  /** The environment before tests changed it. Installers need its extra certificates. */
  readonly #environment = { ...process.env };
  /** The options of scripts/setup.sh that have succeeded. */
  readonly #installed = new Set<string>();
  #isBuilt = false;
  /** Calls take turns, because package managers do. */
  #last: Promise<unknown> = Promise.resolve();

  /** @param off the needs that are switched off, for hints */
  constructor(off: readonly Need[]) {
    this.#off = off;
  }

  /** Returns whether the groups can run now. If not, it has printed why. */
  provide(groups: readonly Group[]): Promise<boolean> {
    const needing = groups.filter(({ suite }) => suite.name !== "unit" && suite.name !== "check");
    const needs = [...new Set(needing.flatMap((group) => group.needs))];
    const flags = needs.map((need) => `--${need}`);
    if (needing.some(({ suite }) => suite.schedule !== "default")) flags.push("--tools");
    const isDone = this.#isBuilt && flags.every((flag) => this.#installed.has(flag));
    if (needing.length === 0 || isDone) return Promise.resolve(true);
    const done = this.#last.then(() => this.#install(needs, flags));
    this.#last = done;
    return done;
  }

  async #install(needs: readonly Need[], flags: readonly string[]): Promise<boolean> {
    const options = needs.includes("fuse") ? flags : [...flags, "--no-fuse"];
    if (!(await this.#run("scripts/setup.sh", ...options))) return false;
    const unmet = probeNeeds(needs);
    for (const { need, problem, hint } of unmet) {
      process.stderr.write(
        `Cannot run the tests that need ${need}: ${problem}. Hint: ${hint}; or leave them out with ` +
          `WEIR_TEST_WITHOUT=${[...this.#off, need].join(",")}\n`,
      );
    }
    if (unmet.length > 0) return false;
    // Built programs start faster than the sources, but coverage is measured only on the sources.
    // They are built only once, because a later build would remove them under running tests.
    this.#isBuilt ||= await this.#run("scripts/build.sh", "programs");
    if (!this.#isBuilt) return false;
    if (!usesSources) process.env["WEIR_TEST_DIST"] = "1";
    // Starting the S3 server takes longer than most test files, so they all share one.
    if (needs.includes("s3")) process.env["WEIR_TEST_S3"] = (await s3Server()).endpoint;
    for (const flag of flags) this.#installed.add(flag);
    return true;
  }

  async #run(script: string, ...args: string[]): Promise<boolean> {
    const command = ["sh", script, ...args];
    const environment = this.#environment;
    return (await runCommand({ name: script, command, budgetMs, environment })).failed === 0;
  }
}
