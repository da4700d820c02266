/** What fails every browser test. Other statuses and lost connections are for the tests whose subject they are. */

const FILE_TYPES = ["document", "script", "stylesheet", "font"];

/** Calls `report` with each fault of a tab whose own HOST:PORT is `host`. */
export function watchFaults(page, host, report) {
  page.on("pageerror", (error) => report(`an exception: ${error.message}`));
  // The markup that tests give as names calls `alert`.
  page.on("dialog", (dialog) => report(`a dialog: ${dialog.message()}`));
  page.on("console", (message) => {
    if (message.type() === "error" && /Content.Security.Policy|Trusted ?(HTML|Script|Type)/.test(message.text())) report(`a CSP violation: ${message.text()}`);
  });
  const checkHost = (connection) => {
    const url = new URL(connection.url());
    if (url.host !== host && url.protocol !== "blob:") report(`a foreign host: ${url}`);
  };
  page.on("request", checkHost);
  page.on("websocket", checkHost);
  page.on("response", (response) => {
    const isFile = FILE_TYPES.includes(response.request().resourceType()) || /\/page\/[^/]+$/.test(new URL(response.url()).pathname);
    if (response.status() === 404 && isFile) report(`a missing file: ${response.url()}`);
    if (response.status() === 500) report(`a 500: ${response.url()}`);
  });
}
