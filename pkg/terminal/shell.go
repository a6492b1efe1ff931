package terminal

import (
	"fmt"
	"regexp"
	"strings"
)

// plainWord matches the words that need no quotes in a shell.
var plainWord = regexp.MustCompile(`^[A-Za-z0-9/._:=-]+$`)

// ShellCommand appends shell-quoted arguments to a command. It returns "" if an argument cannot be quoted.
func ShellCommand(text string, args ...string) string {
	for _, arg := range args {
		switch {
		case plainWord.MatchString(arg):
		case EscapeLine(arg) == arg:
			arg = "'" + strings.ReplaceAll(arg, "'", `'\''`) + "'"
		case strings.Contains(arg, "\x00") || strings.HasSuffix(arg, "\n"):
			return ""
		default:
			// A terminal acts on pasted control characters even inside quotes, so escape them.
			arg = `"$(printf '` + octal(arg) + `')"`
		}
		text += " " + arg
	}
	return text
}

// octal returns a printf(1) format string that prints s, using octal escapes.
func octal(s string) string {
	var format []byte
	for i := range len(s) {
		if plainWord.MatchString(s[i:i+1]) && (i > 0 || s[i] != '-') {
			format = append(format, s[i])
		} else {
			format = fmt.Appendf(format, `\%03o`, s[i])
		}
	}
	return string(format)
}
