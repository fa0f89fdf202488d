/** The frame around every screen: navigation, cluster-wide warnings and focus handling. */
import { Compass, Lock } from "lucide-preact";
import { useErrorBoundary, useLayoutEffect, useRef } from "preact/hooks";
import type { Cluster, ProblemList } from "../../src/api/schemas/cluster.ts";
import { Toast } from "../components/actions.tsx";
import { Page } from "../components/layout.tsx";
import { Empty, Notice } from "../components/status.tsx";
import { HealthContext } from "../lib/health.ts";
import { useApi } from "../lib/poll.ts";
import { claimEntry, clearQuery, href, OpenScreens, useRoute } from "../lib/router.ts";
import { useUser } from "../lib/session.ts";
import { type Screen, screens } from "./screens.ts";
import { Sidebar } from "./sidebar.tsx";

export function Shell() {
  const { path } = useRoute();
  const { clusterName, name, role } = useUser();
  const cluster = useApi<Cluster>("/cluster");
  const problems = useApi<ProblemList>("/problems");
  const screen = screens.find((each) => each.path === path);
  const main = useRef<HTMLElement>(null);
  const focusContent = () => main.current!.focus({ preventScroll: true });

  const open = screens.filter(({ adminOnly }) => !adminOnly || role === "admin");
  const isOwnEntry = claimEntry(name);

  useLayoutEffect(() => (isOwnEntry ? undefined : clearQuery()));
  useLayoutEffect(() => {
    document.title = `${screen?.title ?? "Not found"} · ${clusterName} · Weir`;
    scrollTo(0, 0);
    if (document.activeElement !== document.body) focusContent();
  }, [screen]);

  return (
    <HealthContext.Provider value={{ cluster, problems }}>
      <div class="shell">
        <Sidebar onSkip={focusContent} />
        <main ref={main} class="stack" tabIndex={-1}>
          {cluster.data?.hasQuorum === false && path !== "/" && (
            <Notice tone="bad" title="No leader responds">
              Only health information is available, and it may be out of date.{" "}
              <a href={href("/")}>See what is wrong</a>
            </Notice>
          )}
          <OpenScreens.Provider value={open.map((each) => each.path)}>
            {isOwnEntry && <Content key={path} screen={screen} />}
          </OpenScreens.Provider>
          <Toast />
        </main>
      </div>
    </HealthContext.Provider>
  );
}

function Content({ screen }: { screen: Screen | undefined }) {
  const { name, role } = useUser();
  const crash = useErrorBoundary((error) => console.error(error))[0] as Error | undefined;
  if (crash) return <Notice tone="bad" title={`Cannot show this screen: ${crash.message}`} />;
  if (screen === undefined) {
    return (
      <Page title="Not found">
        <Empty icon={Compass} title="There is no such screen">
          <a href={href("/")}>Go to the overview</a>
        </Empty>
      </Page>
    );
  }
  if (screen.adminOnly && role !== "admin") {
    return (
      <Page title={screen.title}>
        <Empty icon={Lock} title="Only admins can see this screen">
          You are signed in as {name}, with the role {role}.
        </Empty>
      </Page>
    );
  }
  return <screen.view />;
}
