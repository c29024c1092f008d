// Asks for user and password. They are those of ACL SETUSER and of requirepass.

import { fill, h, setText } from "./dom.js";
import { logIn, request } from "./server.js";

let isOpen = false;

/** Shows the form in `main`; calls `done` when the server has accepted a login. */
export function login(main, done) {
  if (isOpen) return;
  isOpen = true;
  const user = h("input", { name: "user", autocomplete: "username", value: "default", required: true, spellcheck: "false", autocapitalize: "none" });
  const password = h("input", { name: "password", type: "password", autocomplete: "current-password" });
  const wrong = h("p", { class: "wrong", role: "alert" });
  async function submit(event) {
    event.preventDefault();
    logIn(user.value, password.value);
    try {
      // This route needs no leader. Status 403 shows that the password is right, too.
      await request("/v1/health").catch((error) => { if (error.status !== 403) throw error; });
    } catch (error) {
      logIn(null);
      setText(wrong, error.status === 401 ? "Invalid user name or password." : error.message);
      password.select();
      return;
    }
    isOpen = false;
    done();
  }
  fill(main, h("form", { class: "login", onsubmit: submit },
    h("h1", {}, "Log in"),
    h("p", {}, "This server requires a password. If you have no ACL user, log in as ", h("code", {}, "default"), "."),
    h("label", {}, h("span", {}, "User"), user),
    h("label", {}, h("span", {}, "Password"), password),
    wrong,
    h("button", { type: "submit", class: "main" }, "Log in")));
  password.focus();
}
