/** Collects and formats the results of `weir doctor`. */
import { shortened } from "../../lib/truncate-text.ts";
import { isWarning, type Problem } from "../../rpc/protocol/problems.ts";
import { countOf, joinParts, type Output, paint } from "../format/output.ts";
import { printable, quoteName } from "../../lib/printable.ts";
import { errorLines } from "../format/error-text.ts";

const checkNames = [
  "configuration",
  "credentials",
  "masters",
  "workers",
  "gateways",
  "nats",
  "clocks",
  "disks",
  "certificates",
  "ufs",
  "data",
  "mounts",
] as const;
export type CheckName = (typeof checkNames)[number];

export interface Finding extends Partial<Pick<Problem, "kind" | "examples">> {
  readonly check: CheckName;
  readonly severity: "error" | "warning";
  readonly message: string;
  /** How to fix the problem. */
  readonly hint: string;
}

export interface Report {
  readonly checks: readonly {
    readonly name: CheckName;
    readonly status: "ok" | "skipped" | Finding["severity"];
    /** What was checked, or why the check was skipped. */
    readonly summary: string;
  }[];
  readonly findings: readonly Finding[];
}

const checkOfProblem: Record<Problem["kind"], CheckName> = {
  insecure: "configuration",
  noQuorum: "masters",
  deadMaster: "masters",
  unresponsiveMaster: "masters",
  starvedMaster: "masters",
  frequentElections: "masters",
  unfinalizedUpgrade: "masters",
  wrongCluster: "masters",
  unclaimedData: "workers",
  fullCache: "workers",
  quarantinedData: "workers",
  failingAudit: "configuration",
  noWorkers: "workers",
  lostWorker: "workers",
  suspectWorker: "workers",
  natsDown: "nats",
  starvedWorker: "workers",
  wrongUfsClock: "clocks",
  fullDisk: "disks",
  failingDisk: "disks",
  expiringCertificate: "certificates",
  unreachableUfs: "ufs",
  ufsAccessDenied: "ufs",
  slowRevalidation: "ufs",
  failingQueue: "ufs",
  failingSpill: "ufs",
  lostFiles: "data",
  stuckWriteback: "data",
  ufsRefusesWrites: "data",
  slowedWriters: "data",
  failingDataSet: "data",
  stuckWork: "data",
  conflicts: "data",
  deadMount: "mounts",
  degradedMount: "mounts",
  unresponsiveMount: "mounts",
};

/**
 * Collects the results of all checks. A check passes only if `done` was called for it, so a check
 * that never ran is reported as skipped rather than healthy.
 */
export class Results {
  /** The reason shown for checks that never ran. */
  skipReason = "not reached";
  readonly #findings: Finding[] = [];
  readonly #summaries = new Map<CheckName, { status: "ok" | "skipped"; summary: string }>();

  done(check: CheckName, summary: string): void {
    this.#summaries.set(check, { status: "ok", summary });
  }

  skip(check: CheckName, reason: string): void {
    this.#summaries.set(check, { status: "skipped", summary: reason });
  }

  error(check: CheckName, message: string, hint: string): void {
    this.#findings.push({ check, severity: "error", message, hint });
  }

  warn(check: CheckName, message: string, hint: string): void {
    this.#findings.push({ check, severity: "warning", message, hint });
  }

  problem(problem: Problem): void {
    const { kind, message, hint, examples } = problem;
    const severity = isWarning(problem) ? "warning" : "error";
    // A newer master can report a kind that this release does not know.
    const check = Object.hasOwn(checkOfProblem, kind) ? checkOfProblem[kind] : "masters";
    this.#findings.push({ check, severity, kind, message, hint, examples });
  }

  /** Records a thrown error. A hint in its message takes precedence over `defaultHint`. */
  failed(check: CheckName, thrown: unknown, defaultHint: string): void {
    const text = thrown instanceof Error ? thrown.message : String(thrown);
    const [message = "", hint = defaultHint] = text.split(/\.? Hint: /);
    this.error(check, message, hint);
  }

  report(): Report {
    const findingsOf = (name: CheckName) => this.#findings.filter(({ check }) => check === name);
    const checks = checkNames.map((name): Report["checks"][number] => {
      const severities = findingsOf(name).map(({ severity }) => severity);
      const worst = severities.includes("error") ? "error" : severities[0];
      const marked = this.#summaries.get(name);
      if (worst !== undefined) return { name, status: worst, summary: marked?.summary ?? "" };
      return { name, status: "skipped", summary: this.skipReason, ...marked };
    });
    return { checks, findings: checkNames.flatMap(findingsOf) };
  }
}

const colours = { ok: "green", skipped: "dim", warning: "yellow", error: "red" } as const;

export function reportText(output: Output, { checks, findings }: Report): string {
  const lines = checks.flatMap(({ name, status, summary }) => [
    `${paint(output, colours[status], status.padEnd(7))}  ${name.padEnd(13)}  ${printable(summary)}`.trimEnd(),
    ...findings.filter(({ check }) => check === name).flatMap(findingLines),
  ]);
  const errors = findings.filter(({ severity }) => severity === "error").length;
  const skipped = checks.filter(({ status }) => status === "skipped").length;
  const total = joinParts([
    findings.length === 0 && "No problems found",
    errors > 0 && countOf(errors, "error"),
    findings.length > errors && countOf(findings.length - errors, "warning"),
    skipped > 0 && `${countOf(skipped, "check")} skipped`,
  ]);
  return `${lines.join("\n")}\n\n${total}\n`;
}

function findingLines({ message, hint, examples = [] }: Finding): string[] {
  const lines = [
    ...errorLines(`- ${message}`),
    ...examples.map(
      ({ path, detail }) => `    ${quoteName(shortened(path, 100))}: ${shortened(detail, 300)}`,
    ),
    `  Fix: ${hint}`,
  ];
  return lines.map((line) => `         ${printable(line)}`);
}
