/** `weir cluster configure`: shows or replaces the settings that all joined hosts share. */
import { resolve } from "node:path";
import { stringify } from "yaml";
import { WeirError } from "../../../lib/errors.ts";
import {
  type AddCommand,
  type CliContext,
  type CommonOptions,
  configOf,
  outputOf,
} from "../../context.ts";
import { printResult } from "../../format/output.ts";
import { Publisher, spreadText } from "../../host/publish.ts";
import { readSettingsFile } from "../../host/settings.ts";

export function registerConfigure(command: AddCommand, context: CliContext): void {
  command("configure [file]", "Replace the settings of all joined hosts, or print them", [
    "configure > settings.yaml",
    "configure settings.yaml",
  ]).action(async (file: string | undefined, options: CommonOptions) => {
    const operation = "Cannot configure the cluster";
    const output = outputOf(context, options);
    const publisher = await Publisher.open(configOf(context, options).security.certsDir, operation);
    if (publisher === undefined) {
      const hint = "Hint: edit weir.yaml on each host";
      throw new WeirError("NotSupported", `${operation}: this host has not joined it. ${hint}`);
    }
    if (file === undefined) {
      printResult(output, publisher.settings, (settings) => stringify(settings));
      return;
    }
    publisher.setSettings(readSettingsFile(resolve(context.cwd, file)));
    const behind = await publisher.untilSpread();
    const next =
      "Processes read settings when they start: run weir host stop and weir host start on one host at a time";
    printResult(output, { behind }, () => `${spreadText(behind)}\n${next}`);
  });
}
