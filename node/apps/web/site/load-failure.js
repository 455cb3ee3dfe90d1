// Notices that a file of the dashboard has not arrived. It reloads once, and then says so.
//
// This is a classic script without imports, since a module does not run at all if one of its imports is missing.

{
  /** A second failure within this time is shown, so that the page does not reload for ever. */
  const RELOAD_PAUSE_MS = 60_000;
  let hasFailed = false;

  const onFailure = () => {
    if (Date.now() - (history.state?.reloadedMs ?? 0) < RELOAD_PAUSE_MS) {
      const template = /** @type {HTMLTemplateElement} */ (document.getElementById('load-failure-template'));
      document.body.prepend(template.content);
      document.getElementById('reload')?.addEventListener('click', () => location.reload());
      return;
    }
    history.replaceState({ reloadedMs: Date.now() }, '');
    location.reload();
  };

  /** @param {Event} event */
  const onError = ({ target }) => {
    if (hasFailed || !(target instanceof Element) || !target.matches('script, link[rel=stylesheet]')) return;
    hasFailed = true;
    if (document.readyState === 'loading') addEventListener('DOMContentLoaded', onFailure);
    else onFailure();
  };

  // The errors of elements do not bubble.
  addEventListener('error', onError, { capture: true });
}
