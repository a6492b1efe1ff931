package search

import (
	"cmp"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"unicode"

	"k8s.io/apimachinery/pkg/labels"

	"github.com/pebbledash/pebbledash/gateway/objects"
)

const (
	maxQueryBytes = 2048
	// maxWords limits the number of words in a query, because each word costs one pass over all values.
	maxWords = 8
)

// Query holds the conditions of a search. Empty fields match everything.
type Query struct {
	// Kinds is a comma-separated list of resources, as the user named them.
	Kinds     string
	Namespace string
	// Name must occur as a substring of the object's name.
	Name string
	// Labels is a label selector.
	Labels string
	// Words lists the search words. Each of them must occur in the key or the value.
	Words []string
}

// Parse parses a query. The package documentation describes the syntax.
func Parse(text string) (q Query, err error) {
	if len(text) > maxQueryBytes {
		return q, fmt.Errorf("the query is longer than %d bytes", maxQueryBytes)
	}
	for text = strings.TrimSpace(text); text != ""; text = strings.TrimSpace(text) {
		field, rest, _ := strings.Cut(text, ":")
		if slices.Contains([]string{"kind", "namespace", "ns", "name", "label"}, field) && field != text {
			text = rest
		} else {
			field = ""
		}
		isQuoted := strings.HasPrefix(text, `"`)
		var term string
		if term, text, err = cutTerm(text); err != nil {
			return q, err
		}
		if err := q.add(field, term, isQuoted); err != nil {
			return q, err
		}
	}
	if len(q.Words) > maxWords {
		return q, fmt.Errorf("the query has more than %d words; a phrase in double quotes counts as one word", maxWords)
	}
	if _, err := labels.Parse(q.Labels); err != nil {
		return q, fmt.Errorf("invalid label selector: %w", err)
	}
	return q, nil
}

// cutTerm splits off the first term of text. It returns the term without its quotes, and the remaining text.
func cutTerm(text string) (term, rest string, err error) {
	if !strings.HasPrefix(text, `"`) {
		if i := strings.IndexFunc(text, unicode.IsSpace); i >= 0 {
			return text[:i], text[i:], nil
		}
		return text, "", nil
	}
	quoted, err := strconv.QuotedPrefix(text)
	if err != nil {
		return "", "", errors.New("a quoted search term is malformed: check the closing quote; " +
			`between the quotes, write \" for a double quote and \\ for a backslash`)
	}
	term, err = strconv.Unquote(quoted)
	return term, text[len(quoted):], err
}

func (q *Query) add(field, term string, isQuoted bool) error {
	switch {
	case term == "" && field != "":
		return fmt.Errorf("\"%s:\" needs a value right after the colon", field)
	case term == "":
	case field == "kind":
		q.Kinds = join(q.Kinds, term)
	case field == "label", field == "" && !isQuoted && isSelector(term):
		q.Labels = join(q.Labels, term)
	case field == "name":
		return setOnce(&q.Name, "name", term)
	case field != "":
		return setOnce(&q.Namespace, "namespace", term)
	case !isQuoted && isObject(term):
		kind, name, _ := strings.Cut(term, "/")
		namespace, inner, ok := strings.Cut(name, "/")
		if !ok {
			namespace = ""
			inner = name
		}
		q.Kinds = join(q.Kinds, kind)
		return errors.Join(setOnce(&q.Namespace, "namespace", namespace), setOnce(&q.Name, "name", inner))
	default:
		q.Words = append(q.Words, term)
	}
	return nil
}

func join(list, item string) string {
	if list == "" {
		return item
	}
	return list + "," + item
}

func setOnce(field *string, name, value string) error {
	if *field != "" && value != "" && *field != value {
		return fmt.Errorf("the query has two values for the %s: %q and %q", name, *field, value)
	}
	*field = cmp.Or(value, *field)
	return nil
}

// isSelector reports whether an unquoted term is a label selector, such as app=web.
func isSelector(term string) bool {
	if !strings.Contains(term, "=") || strings.HasSuffix(term, "=") {
		return false
	}
	_, err := labels.Parse(term)
	return err == nil
}

// isObject reports whether an unquoted term has the form resource/name with a built-in resource, such as
// deployments/web.
func isObject(term string) bool {
	kind, _, ok := strings.Cut(term, "/")
	if ok {
		_, ok = objects.BuiltinPath(kind)
	}
	return ok
}

// String formats the query in the syntax of Parse.
func (q Query) String() string {
	var terms []string
	for _, t := range [][2]string{{"kind:", q.Kinds}, {"namespace:", q.Namespace}, {"name:", q.Name}, {"label:", q.Labels}} {
		if t[1] != "" {
			terms = append(terms, t[0]+quote(t[1], ""))
		}
	}
	for _, word := range q.Words {
		terms = append(terms, quote(word, ":=/"))
	}
	return strings.Join(terms, " ")
}

// quote quotes a term if it contains a space, a character that must be escaped, or one of specialChars.
func quote(term, specialChars string) string {
	if quoted := strconv.Quote(term); len(quoted) != len(term)+2 || strings.ContainsAny(term, " "+specialChars) {
		return quoted
	}
	return term
}
