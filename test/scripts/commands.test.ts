import assert from "node:assert/strict";
import { unknownCommands } from "../../scripts/docs/check-commands.ts";
import type { CliContext } from "../../src/cli/context.ts";
import { buildProgram } from "../../src/cli/program.ts";

describe("the check of the commands that a file names", () => {
  const program = buildProgram({ environment: {} } as CliContext, "");
  const unknownIn = (path: string, text: string) =>
    [...unknownCommands(program, path, text)].map((message) => /"(.*?)"/.exec(message)![1]);

  for (const [path, text, ...unknown] of [
    ["a.md", "Run `weir fs ls --long /` or `weir fs lss`. The weir holds water.", "lss"],
    ["a.md", '```sh\neval "$(weir token create --s4)"\nweir run -- sort -o x\n```', "--s4"],
    ["a.ts", 'const hint = "Hint: run weir nothing, then weir fs ls lists the files";', "nothing"],
    ["a.ts", "const hint = `see \\`weir policy get ${path} --owm\\``;", "--owm"],
    ["a.ts", 'await weirJson<Job>(["lineage", "shoe", id]);', "shoe"],
    ["a.tsx", "<code>weir repro --dry</code>", "--dry"],
    ["a.md", "```yaml\nargs: [fuse, --config, /a.yaml]\ncommand: [sh, -c, ls]\n```", "--config"],
    ["a.tpl", "command: [weir, fuse, list]", "list"],
    ["a.yaml", 'command: ["gateway", "--hots", "0.0.0.0"]', "--hots"],
    ["a.service", "ExecStart=weir fuse mount ${DIR} --forground", "--forground"],
  ] as const) {
    it(`finds "${unknown.join()}" in ${path}`, () => {
      assert.deepEqual(unknownIn(path, text), unknown);
    });
  }
});
