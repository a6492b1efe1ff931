package terminal

import (
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"unicode"
	"unicode/utf8"
)

// EscapeLine returns s unchanged if it is one line of printable characters. Otherwise it returns s as a quoted Go
// string.
func EscapeLine(s string) string {
	if !utf8.ValidString(s) || strings.ContainsFunc(s, func(r rune) bool { return !unicode.IsPrint(r) }) {
		return strconv.Quote(s)
	}
	return s
}

// EscapeText makes s safe to print on a terminal, by escaping control characters and invalid UTF-8. It keeps newlines
// and tabs. It can be used on generated JSON or YAML, because the result decodes to the same values.
func EscapeText(s string) string { return escape(s, nil) }

func escape(s string, allowed []string) string {
	var out []byte
	copied := 0 // length of the prefix of s that has been escaped into out
	for i, r := range s {
		invalid := r == utf8.RuneError && !strings.HasPrefix(s[i:], string(utf8.RuneError))
		if (!invalid && (!unicode.IsControl(r) || r == '\n' || r == '\t')) ||
			slices.ContainsFunc(allowed, func(sequence string) bool { return strings.HasPrefix(s[i:], sequence) }) {
			continue
		}
		_, size := utf8.DecodeRuneInString(s[i:])
		out, copied = append(out, s[copied:i]...), i+size
		if invalid || r < ' ' {
			out = append(out, strings.Trim(strconv.Quote(s[i:copied]), `"`)...)
		} else {
			out = fmt.Appendf(out, `\u%04x`, r) // Use \u, not \x, so that JSON text stays valid.
		}
	}
	if copied == 0 {
		return s
	}
	return string(out) + s[copied:]
}

// Writer applies [EscapeText] to each write separately. So each write must contain whole UTF-8 characters and whole
// escape sequences. Do not wrap a Writer in a bufio.Writer, which splits text at arbitrary bytes.
type Writer struct {
	To io.Writer
	// Allowed holds the escape sequences that pass unchanged, such as the program's own colours.
	Allowed []string
}

// Write implements io.Writer.
func (w *Writer) Write(p []byte) (int, error) {
	if _, err := io.WriteString(w.To, escape(string(p), w.Allowed)); err != nil {
		return 0, err
	}
	return len(p), nil
}

// Raw returns a writer that bypasses escaping: w.To if w is a [Writer], and otherwise w itself.
func Raw(w io.Writer) io.Writer {
	if escaping, ok := w.(*Writer); ok {
		return escaping.To
	}
	return w
}
