package flagforms

import (
	"fmt"
	"slices"
	"strings"

	"github.com/spf13/pflag"
)

// addingList is a string flag whose first value replaces the default. Further values add to it, and an empty one clears it.
type addingList struct {
	pflag.Value
	isSet bool
}

// Set implements pflag.Value.
func (l *addingList) Set(text string) error {
	if before := l.String(); l.isSet && before != "" && strings.TrimSpace(text) != "" {
		text = before + RepeatSeparator + text
	}
	l.isSet = true
	return l.Value.Set(text)
}

// AddsUp reports whether a flag joins its repeats with [RepeatSeparator].
func AddsUp(flag *pflag.Flag) bool {
	_, ok := flag.Value.(*addingList)
	return ok
}

// replacingList is a flag whose repeats replace its list. It remembers the elements of all of them.
type replacingList struct {
	pflag.Value
	elements []string
}

// Set implements pflag.Value.
func (l *replacingList) Set(text string) error {
	err := l.Value.Set(text)
	l.elements = append(l.elements, l.current()...)
	return err
}

func (l *replacingList) current() []string {
	return strings.FieldsFunc(l.String(), func(r rune) bool { return r == ',' })
}

// Warning describes the elements that a repeat of the flag has dropped. It returns "" if there are none.
func Warning(flag *pflag.Flag) string {
	l, ok := flag.Value.(*replacingList)
	if !ok {
		return ""
	}
	current := l.current()
	dropped := slices.DeleteFunc(slices.Clone(l.elements), func(e string) bool { return slices.Contains(current, e) })
	if len(dropped) == 0 {
		return ""
	}
	return fmt.Sprintf("--%s is given more than once, and only the last one counts, as in etcd; to keep %s, add it to that list",
		flag.Name, strings.Join(dropped, ","))
}
