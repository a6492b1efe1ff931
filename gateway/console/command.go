package console

import (
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/pebbledash/pebbledash/pkg/terminal"
	"github.com/pebbledash/pebbledash/storage/route"
)

func atFlag(revision int64) string { return "--at=" + strconv.FormatInt(revision, 10) }

// plainWord matches the words that need no quotes in a shell.
var plainWord = regexp.MustCompile(`^[A-Za-z0-9/._:=-]+$`)

// command returns a "pebbledash history" command line, quoted for a shell.
func (c *console) command(name string, args ...string) string {
	if prefix := c.Prefix.Join(""); prefix != route.DefaultEtcdPrefix {
		args = append(slices.Clip(args), "--etcd-prefix="+prefix)
	}
	return shellCommand("pebbledash history "+name, args...)
}

// shellCommand appends shell-quoted arguments to a command. It returns "" if an argument cannot be quoted.
func shellCommand(text string, args ...string) string {
	for _, arg := range args {
		switch {
		case plainWord.MatchString(arg):
		case terminal.EscapeLine(arg) == arg:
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

// commandFor returns a command line that runs the named subcommand on one key. It returns "" if the subcommand could
// misread the key, for example "-a" as a flag, or "/a/" as a prefix.
func (c *console) commandFor(key, name string, args ...string) string {
	if !strings.HasPrefix(key, "/") || strings.HasSuffix(key, "/") {
		return ""
	}
	return c.command(name, append([]string{key}, args...)...)
}
