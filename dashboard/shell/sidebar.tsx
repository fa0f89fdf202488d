/** The navigation, with the cluster's health and the signed-in user. */
import { LogOut, Menu, Moon, Sun, X } from "lucide-preact";
import { useState } from "preact/hooks";
import { Badge } from "../components/status.tsx";
import { formatDuration, plural } from "../lib/format.ts";
import { useHealth } from "../lib/health.ts";
import { href, useRoute } from "../lib/router.ts";
import { useUser } from "../lib/session.ts";
import { endSession } from "../lib/sign-on.ts";
import { useStore } from "../lib/store.ts";
import { theme, toggleTheme } from "../lib/theme.ts";
import { isSlowdown } from "../lib/warnings.ts";
import { type Screen, sections } from "./screens.ts";

export function Sidebar({ onSkip }: { onSkip: () => void }) {
  const [isOpen, setOpen] = useState(false);
  return (
    <header class={isOpen ? "sidebar open" : "sidebar"}>
      <button class="sr-only" onClick={onSkip}>
        Skip to content
      </button>
      <div class="brand">
        <img src="logo.svg" alt="" width={32} height={32} />
        <div>
          <strong>Weir</strong>
        </div>
        <span role="status">
          <HealthBadge />
        </span>
        <button
          class="quiet menu-button"
          aria-label="Menu"
          aria-expanded={isOpen}
          onClick={() => setOpen(!isOpen)}
        >
          {isOpen ? <X /> : <Menu />}
        </button>
      </div>
      <nav aria-label="Screens" onClick={() => setOpen(false)}>
        {Object.entries(sections).map(([name, screens]) => (
          <Section name={name} screens={screens} />
        ))}
      </nav>
      <Account />
    </header>
  );
}

function HealthBadge() {
  const { cluster, problems } = useHealth();
  if (cluster.error ?? problems.error) return <Badge tone="bad">Offline</Badge>;
  if (problems.data?.problems.some(({ kind }) => kind === "noQuorum"))
    return <Badge tone="bad">No quorum</Badge>;
  if (cluster.data?.hasQuorum === false) return <Badge tone="warn">Not responding</Badge>;
  if (problems.data === undefined) return null;
  const count = problems.data.problems.length;
  const { warnings } = problems.data;
  const isSlow =
    warnings.some(isSlowdown) ||
    cluster.data?.masters.some((each) => each.isSlow === true || each.role === "unresponsive");
  if (count === 0 && isSlow) return <Badge tone="warn">Slow</Badge>;
  if (count === 0 && warnings.length > 0)
    return <Badge tone="warn">{plural(warnings.length, "warning")}</Badge>;
  if (count === 0) return <Badge tone="good">Healthy</Badge>;
  return <Badge tone="warn">{plural(count, "problem")}</Badge>;
}

function Section({ name, screens }: { name: string; screens: readonly Screen[] }) {
  const route = useRoute();
  const { role } = useUser();
  const allowed = screens.filter(({ adminOnly }) => !adminOnly || role === "admin");
  if (allowed.length === 0) return null;
  return (
    <>
      <p>{name}</p>
      {allowed.map(({ path, title, icon: Icon }) => (
        <a href={href(path)} aria-current={path === route.path ? "page" : undefined}>
          <Icon />
          {title}
        </a>
      ))}
    </>
  );
}

function Account() {
  const { name, role, insecure, expiresAtMs } = useUser();
  const isDark = useStore(theme) === "dark";
  const themeLabel = `Switch to the ${isDark ? "light" : "dark"} theme`;
  const expiry = expiresAtMs && `The token expires in ${formatDuration(expiresAtMs - Date.now())}`;
  return (
    <div class="account">
      <div title={expiry || undefined}>
        <p>{name}</p>
        <p class="muted small">{insecure ? "Authentication is off" : role}</p>
      </div>
      <button class="quiet" aria-label={themeLabel} title={themeLabel} onClick={toggleTheme}>
        {isDark ? <Sun /> : <Moon />}
      </button>
      {!insecure && (
        <button class="quiet" aria-label="Sign out" title="Sign out" onClick={endSession}>
          <LogOut />
        </button>
      )}
    </div>
  );
}
