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
	// lastText is the last value, as it was given.
	lastText string
	// etcdURLs is the list that etcd would have, if the flag takes URLs.
	etcdURLs []string
}

// Replacing wraps a value whose Set replaces its list, so that [Warning] reports what a repeat has dropped.
func Replacing(value pflag.Value) pflag.Value { return &replacingList{Value: value} }

// Set implements pflag.Value.
func (l *replacingList) Set(text string) error {
	err := l.Value.Set(text)
	l.elements = append(l.elements, l.current()...)
	l.lastText = text
	// etcd ignores an empty value, and a single URL that its list already has.
	if l.Type() == "urls" && text != "" && !slices.Contains(l.etcdURLs, text) {
		l.etcdURLs = l.current()
	}
	return err
}

func (l *replacingList) current() []string {
	text := l.String()
	if l.Type() == "strings" {
		text = strings.TrimSuffix(strings.TrimPrefix(text, "["), "]")
	}
	return strings.FieldsFunc(text, func(r rune) bool { return r == ',' })
}

// missing returns those of the elements that the list does not have now.
func (l *replacingList) missing(elements []string) []string {
	current := l.current()
	return slices.DeleteFunc(slices.Clone(elements), func(e string) bool { return slices.Contains(current, e) })
}

// LastText returns the last value of a flag whose repeats replace its list, as it was given.
func LastText(flag *pflag.Flag) string {
	if l, ok := flag.Value.(*replacingList); ok {
		return l.lastText
	}
	return flag.Value.String()
}

// KeptByEtcd returns the URLs that a repeat of the flag has dropped, and that etcd would keep.
func KeptByEtcd(flag *pflag.Flag) []string {
	if l, ok := flag.Value.(*replacingList); ok {
		return l.missing(l.etcdURLs)
	}
	return nil
}

// Warning describes the elements that a repeat of the flag has dropped. It returns "" if there are none.
func Warning(flag *pflag.Flag) string {
	l, ok := flag.Value.(*replacingList)
	if !ok {
		return ""
	}
	dropped := l.missing(l.elements)
	if len(dropped) == 0 {
		return ""
	}
	return fmt.Sprintf("--%s is given more than once, and only the last one counts, as in etcd; to keep %s, add it to that list",
		flag.Name, strings.Join(dropped, ","))
}
