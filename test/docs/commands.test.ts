/** Compares inventory.ts with the pages and the tests. It runs no command. */
import assert from "node:assert/strict";
import { readdirSync, readFileSync } from "node:fs";
import { basename } from "node:path";
import type { Command } from "commander";
import { shellCommands } from "../../scripts/docs/check-commands.ts";
import type { CliContext } from "../../src/cli/context.ts";
import { buildProgram } from "../../src/cli/program.ts";
import { commandBlock, commandBlocks } from "../support/page-commands.ts";
import { inventory, readme, rest } from "./inventory.ts";

const guides = readdirSync("docs/guides").map((name) => `guides/${name}`);
const entries = Object.entries(inventory).flatMap(([page, runners]) =>
  Object.entries(runners).map(([name, runner]) => ({ page, name, runner })),
);

describe("The commands of the README and the guides", () => {
  it("are all in the inventory", () => {
    const missing = [...new Set([...guides, ...Object.keys(inventory)])].flatMap((page) =>
      [...commandBlocks(page)]
        .filter(([name, { language }]) => {
          const runners = inventory[page] ?? {};
          return !(name in runners) && !(rest in runners && language === "sh");
        })
        .map(([name]) => `${page}: "${name}"`),
    );
    assert.deepEqual(missing, [], "Run these in a test, and name it in test/docs/inventory.ts");
  });

  it("are taken from their pages by the tests that the inventory names", () => {
    for (const { page, name, runner } of entries) {
      if (name !== rest) commandBlock(page, name);
      if (typeof runner !== "string") continue;
      const file = `test/${runner}${runner.endsWith(".ts") ? "" : ".test.ts"}`;
      const text = readFileSync(file, "utf8");
      const whole = `follow(${page === readme ? "readme" : `"${page}"`})`;
      for (const words of name === rest ? [whole] : [`${basename(page)}"`, `"${name}"`]) {
        assert.ok(text.includes(words), `${file} lacks ${words}, so it does not run ${page}`);
      }
    }
  });

  it("are accepted by the CLI's parser where no test runs them", async () => {
    const commands = entries
      .filter(({ runner }) => typeof runner !== "string")
      .flatMap(({ page, name }) => shellCommands(commandBlock(page, name)));
    assert.notEqual(commands.length, 0);
    for (const words of commands) await parse(words);
    await assert.rejects(parse(["fs", "mv", "/a"]), { code: "commander.missingArgument" });
  });
});

/** Checks the options and operands of a command, and does not run it. */
async function parse(words: readonly string[]): Promise<void> {
  const disarm = (command: Command) => {
    command.configureOutput({ outputError: () => undefined });
    if (command.commands.length === 0) command.action(() => undefined);
    command.commands.forEach(disarm);
  };
  const program = buildProgram({ environment: {} } as CliContext, "");
  disarm(program);
  await program.parseAsync(words, { from: "user" });
}
