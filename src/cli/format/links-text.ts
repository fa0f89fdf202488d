/** Formats the symbolic links that a command has not followed. */
import { toApiMessage } from "../../api/paths.ts";
import { quoteName } from "../../lib/printable.ts";
import type { SkippedLinks } from "../../rpc/protocol/links.ts";
import { showPath } from "../paths.ts";
import { countText } from "./output.ts";

export function skippedLinkLines(skipped: SkippedLinks | undefined): string[] {
  const { count = 0, samples = [] } = skipped ?? {};
  const lines = samples.map(({ path, target, reason }) => {
    const link = `${quoteName(showPath(path))} -> ${quoteName(showPath(target))}`;
    return `not followed: ${link}: ${toApiMessage(reason)}`;
  });
  const more = count - samples.length;
  return more > 0 ? [...lines, `… and ${countText(more)} more`] : lines;
}
