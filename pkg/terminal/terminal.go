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

// EscapeText escapes invalid UTF-8 and control characters, except newlines and tabs. If s is the output of a JSON or
// YAML encoder, its meaning does not change.
func EscapeText(s string) string { return escape(s, nil) }

func escape(s string, allowed []string) string {
	var out []byte
	copied := 0 // length of the prefix of s that has been escaped into out
	for i, r := range s {
		invalid := r == utf8.RuneError && !strings.HasPrefix(s[i:], string(utf8.RuneError))
		if !invalid && (!unicode.IsControl(r) || r == '\n' || r == '\t') ||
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

// Writer applies [EscapeText] to each write. Do not wrap it in a buffer, which could split a character or an allowed
// sequence across two writes.
type Writer struct {
	To io.Writer
	// Allowed lists escape sequences that pass unchanged, such as the program's own colours.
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
