'use strict';
// Marks where each line of a command begins, because lines wrap, and adds a Copy button.
for (const code of document.querySelectorAll('pre > code')) {
  const text = code.textContent;
  code.replaceChildren(...text.split(/(?<=\n)/).map(line => Object.assign(document.createElement('span'), { textContent: line })));
  const button = Object.assign(document.createElement('button'), { type: 'button', textContent: 'Copy' });
  // `navigator.clipboard` doesn't exist over plain HTTP. Without the last line break, pasting doesn't run the command.
  const copy = event => {
    event.clipboardData.setData('text/plain', text.trimEnd());
    event.preventDefault();
  };
  button.addEventListener('click', () => {
    getSelection().selectAllChildren(code);
    document.addEventListener('copy', copy);
    button.textContent = document.execCommand('copy') ? 'Copied' : 'Selected';
    document.removeEventListener('copy', copy);
  });
  button.addEventListener('blur', () => { button.textContent = 'Copy'; });
  code.after(button);
}
