/** Words the time that a job has spent in I/O, for the CLI and the dashboard. */
import { durationText } from "./units.ts";

type Times = Readonly<Record<"inputMs" | "readMs" | "outputMs", number>>;

export function totalIoText({ inputMs, readMs, outputMs }: Times): string {
  return durationText(inputMs + readMs + outputMs);
}

export function ioPartsText({ inputMs, readMs, outputMs }: Times): string {
  const [input, read, output] = [inputMs, readMs, outputMs].map(durationText);
  return `${input} for inputs before the start, ${read} in reads while running, ${output} to store outputs`;
}
