/** Shows the progress of a local cluster's shutdown, in `weir start` and in `weir stop`. */
import { waitText } from "../../rpc/flush.ts";
import type { CliContext, CommonOptions } from "../context.ts";
import { countOf } from "../format/output.ts";
import type { ShutdownStep } from "../start/shutdown.ts";
import { Progress } from "./progress.ts";

const labels = { persist: "Persisting", save: "Moving unpersisted data to disk" };

export async function withShutdownProgress<T>(
  context: CliContext,
  options: CommonOptions,
  use: (onStep: (step: ShutdownStep) => void) => Promise<T>,
): Promise<T> {
  let progress: Progress | undefined;
  let kind: ShutdownStep["kind"] | undefined;
  return await use((step) => {
    const isNew = step.kind !== kind;
    kind = step.kind;
    if (isNew || progress === undefined) {
      progress?.close();
      progress = new Progress(context, options, { label: labels[kind], unit: "bytes" });
    }
    if (step.kind === "persist") {
      const { bytes, more, operations } = step.queue;
      if (!more) progress.remaining(bytes);
      progress.update({ detail: `${countOf(operations, "operation")} left` });
      progress.waitsFor(waitText(step.queue));
    }
    if (isNew) progress.print();
  }).finally(() => progress?.close());
}
