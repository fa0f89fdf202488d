/**
 * The dashboard's entry point: shows the sign-in page or the signed-in shell. It uses only the REST
 * API. After an edit, run `npm run build` and reload the page. `npm run test:full browser` saves
 * every screen in both themes and at two widths to `results/screenshots/`.
 */
import "./styles/base.css";
import "./styles/controls.css";
import "./styles/components.css";
import "./styles/table.css";
import "./styles/inspector.css";
import "./styles/shell.css";
import { render } from "preact";
import { useLayoutEffect, useRef } from "preact/hooks";
import type { Whoami } from "../src/api/schemas/whoami.ts";
import { Loading } from "./components/status.tsx";
import { api } from "./lib/api.ts";
import { usePoll } from "./lib/poll.ts";
import { clearQuery } from "./lib/router.ts";
import { reloadPage, session, UserContext } from "./lib/session.ts";
import { finishSignOn, whenRevoked } from "./lib/sign-on.ts";
import { useStore } from "./lib/store.ts";
import { Shell } from "./shell/shell.tsx";
import { SignIn } from "./shell/sign-in.tsx";

function App() {
  const { token, refusal } = useStore(session);
  // Without a token, one request finds out whether the cluster needs one.
  const { data: user, error } = usePoll(
    token,
    (signal) => api<Whoami>("/whoami", { signal }),
    token === "" ? 0 : 2000,
  );
  const served = useRef<string>(undefined);
  if (user !== undefined) served.current ??= token;
  if (token !== (served.current ?? token)) return <EndOfSession />;
  if (error?.status === 401) return <SignIn error={refusal} />;
  if (user === undefined) return error ? <SignIn error={error.message} /> : <Loading />;
  return (
    <UserContext.Provider value={user}>
      <Shell />
    </UserContext.Provider>
  );
}

/**
 * A page serves one session. Its toasts, stores and unfinished actions would otherwise show the
 * next user private names and output, or go on with that user's token.
 */
function EndOfSession() {
  useLayoutEffect(() => {
    clearQuery();
    void whenRevoked().then(reloadPage);
  }, []);
  return <Loading />;
}

const root = document.getElementById("app")!;
render(<Loading />, root);
void finishSignOn().then(() => render(<App />, root));
