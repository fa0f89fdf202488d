/** A page about one process, which the user chooses. The choice is part of the URL. */
import type { ComponentType } from "preact";
import { useRef } from "preact/hooks";
import type { ProcessList } from "../../../src/api/schemas/processes.ts";
import { Page } from "../../components/layout.tsx";
import { Loaded } from "../../components/status.tsx";
import { useApi } from "../../lib/poll.ts";
import { navigate, useRoute } from "../../lib/router.ts";

export function ProcessPage(props: {
  title: string;
  description: string;
  /** Gets the API path of the process, such as `/processes/master-1`. */
  view: ComponentType<{ path: string }>;
}) {
  const route = useRoute();
  const list = useApi<ProcessList>("/processes", { intervalMs: 5000 });
  const processes = list.data?.processes ?? [];
  // The default is chosen once: when a process dies, its last log lines must stay on the screen.
  const firstUp = useRef<string | undefined>(undefined);
  firstUp.current ??= (processes.find(({ isUp }) => isUp) ?? processes[0])?.id;
  const chosen = route.query.get("process") ?? firstUp.current;

  const picker = (
    <select
      aria-label="Process"
      value={chosen}
      onChange={(event) => navigate(route.path, { process: event.currentTarget.value })}
    >
      {processes.map(({ id, host, isUp }) => (
        <option key={id} value={id}>{`${id} on ${host}${isUp ? "" : " (not responding)"}`}</option>
      ))}
    </select>
  );
  return (
    <Page title={props.title} description={props.description} actions={list.data && picker}>
      <Loaded resource={list.data ? { data: list.data } : list}>
        {() =>
          chosen && <props.view key={chosen} path={`/processes/${encodeURIComponent(chosen)}`} />
        }
      </Loaded>
    </Page>
  );
}
