/** `weir doctor`: checks this machine and the cluster, and says how to fix each finding. */
import { resolve } from "node:path";
import { type Command, Option } from "commander";
import { type CliContext, type CommonOptions, commandsBelow, outputOf } from "../../context.ts";
import { reportText } from "../../doctor/report.ts";
import { jsonText } from "../../format/output.ts";
import { withProgress } from "../../progress/progress.ts";
import { parseDuration } from "../../format/units.ts";

interface DoctorOptions extends CommonOptions {
  readonly bundle?: string | true;
  readonly strict?: true;
  readonly timeout: number;
}

/** Node's timers overflow above this delay. */
const maxTimeoutMs = 2 ** 31 - 1;

export function registerDoctor(program: Command, context: CliContext): void {
  commandsBelow(program)(
    "doctor",
    "Check this machine and the cluster, and suggest fixes; exit status 1 if there is an error",
    ["doctor", "doctor --json | jq .findings", "doctor --bundle"],
  )
    .option("--bundle [file]", "Also write logs, settings and metrics to a redacted tar.gz file")
    .option("--strict", "Exit with status 1 after a warning too")
    .addOption(
      new Option(
        "--timeout <duration>",
        "Time limit for the checks; collecting the --bundle gets the same time again",
      )
        .argParser((text) => Math.min(parseDuration(text), maxTimeoutMs))
        .default(30_000, "30s"),
    )
    .action((options: DoctorOptions) => runDoctor(context, options));
}

async function runDoctor(context: CliContext, options: DoctorOptions): Promise<void> {
  const { diagnose } = await import("../../doctor/doctor.ts");
  const diagnosis = await withProgress(context, options, { label: "Checking" }, () =>
    diagnose(context, options),
  );
  const { report } = diagnosis;
  const name = options.bundle === true ? defaultBundleName() : options.bundle;
  const bundle = name === undefined ? undefined : resolve(context.cwd, name);
  const ok = !report.findings.some(({ severity }) => severity === "error" || options.strict);
  const output = outputOf(context, options);
  output.write(
    output.json ? `${jsonText({ ok, ...report, bundle })}\n` : reportText(output, report),
  );
  context.setExitCode(ok ? 0 : 1);
  if (bundle === undefined) return;
  const { writeBundle } = await import("../../doctor/bundle.ts");
  const { environment } = context;
  await withProgress(context, options, { label: "Collecting" }, () =>
    writeBundle(bundle, diagnosis, { environment, timeoutMs: options.timeout }),
  );
  context.stderr.write(
    `Wrote ${bundle}\nCredentials are redacted, but names of hosts, users and files are not.\n`,
  );
}

function defaultBundleName(): string {
  return `weir-doctor-${new Date().toISOString().replace(/[-:]|\.\d+/g, "")}.tar.gz`;
}
