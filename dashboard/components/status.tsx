/** Shows state: badges, meters, notices, and the empty, loading, failed and stale views. */
import { CircleCheck, Inbox, Info, type LucideIcon, TriangleAlert } from "lucide-preact";
import type { ComponentChildren } from "preact";
import type { Resource } from "../lib/poll.ts";

/** Each tone is a CSS class that sets the variables `--tone` and `--tone-soft`. */
export type Tone = "good" | "warn" | "bad" | "info" | "neutral";

export function Badge(props: { tone?: Tone; children: ComponentChildren }) {
  return <span class={`badge ${props.tone ?? "neutral"}`}>{props.children}</span>;
}

/** A bar for a share from 0 to 1. The label is for screen readers. */
export function Meter(props: { share: number; label: string; tone?: Tone }) {
  const percent = Math.min(props.share || 0, 1) * 100;
  return (
    <div
      class={`meter ${props.tone ?? "info"}`}
      role="meter"
      aria-label={props.label}
      aria-valuenow={Math.round(percent)}
    >
      <div style={{ width: `${percent}%` }} />
    </div>
  );
}

export function Notice(props: { tone: Tone; title: string; children?: ComponentChildren }) {
  const { tone, title, children } = props;
  const isAlarm = tone === "bad" || tone === "warn";
  const Icon = isAlarm ? TriangleAlert : tone === "good" ? CircleCheck : Info;
  return (
    <div class={`notice ${tone}`} role={tone === "bad" ? "alert" : "status"}>
      <Icon />
      <div>
        <strong>{title}</strong>
        <div>{children}</div>
      </div>
    </div>
  );
}

export function Empty(props: { icon?: LucideIcon; title: string; children?: ComponentChildren }) {
  const { icon: Icon = Inbox, title, children } = props;
  return (
    <div class="empty">
      <Icon />
      <strong>{title}</strong>
      <p class="muted">{children}</p>
    </div>
  );
}

export function Loading() {
  return (
    <div class="skeleton" role="status" aria-busy="true" aria-label="Loading">
      <div />
      <div />
      <div />
    </div>
  );
}

/** Renders a resource's data, or says why there is none. Stale data stays, under a warning. */
export function Loaded<T>(props: {
  resource: Resource<T>;
  children: (data: T) => ComponentChildren;
}) {
  const { data, error } = props.resource;
  if (data === undefined) {
    return error === undefined ? <Loading /> : <Notice tone="bad" title={error.message} />;
  }
  return (
    <>
      {error && (
        <Notice tone="warn" title="Showing the last known state">
          {error.message}
        </Notice>
      )}
      {props.children(data)}
    </>
  );
}
