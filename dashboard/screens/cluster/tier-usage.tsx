import type { Tier } from "../../../src/api/schemas/cluster.ts";
import { Meter } from "../../components/status.tsx";
import { formatBytes } from "../../lib/format.ts";

/** Shows how full a tier is. A full cache is normal, so the bar never turns into a warning. */
export function TierUsage(tier: Tier) {
  const { medium, usedBytes, capacityBytes } = tier;
  // Workers cannot tell deleted data in its grace period from dirty data.
  const parts = Object.entries({
    pinned: tier.pinnedBytes,
    "dirty or deleted": tier.dirtyBytes,
    cached: tier.cachedBytes,
    free: tier.freeBytes,
  }).map(([label, bytes]) => `${formatBytes(bytes)} ${label}`.replaceAll(" ", "\u00a0"));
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
