import type { Tier } from "../../../src/api/schemas/cluster.ts";
import { Meter } from "../../components/status.tsx";
import { formatBytes } from "../../lib/format.ts";

/** Shows how full a tier is. A full cache is normal, so the bar never turns into a warning. */
export function TierUsage(tier: Tier) {
  const { medium, usedBytes, capacityBytes } = tier;
  const parts = (["pinned", "dirty", "cached", "free"] as const).map(
    (part) => `${formatBytes(tier[`${part}Bytes`])} ${part}`,
  );
  return (
    <div class="stack tight">
      <div class="row between small">
        <strong>{medium}</strong>
        <span class="muted">
          {formatBytes(usedBytes)} of {formatBytes(capacityBytes)}
        </span>
      </div>
      <Meter share={usedBytes / capacityBytes} label={`${medium} used`} />
      <span class="muted small">{parts.join(", ")}</span>
    </div>
  );
}
