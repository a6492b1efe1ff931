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
)

const (
	maxQueryBytes = 2048
	// maxWords bounds the words of a query. Each word costs one pass over all values.
	maxWords = 8
)

// Query has the conditions of a search. Empty fields match everything.
type Query struct {
	// Kinds are resources, as the user has named them, separated by commas.
	Kinds     string
	Namespace string
	// Name is a part of the name.
	Name string
	// Labels is a label selector.
	Labels string
	// Words must all occur in the key or the value.
	Words []string
}

// Parse reads a query, as the package's documentation describes it.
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
		return q, fmt.Errorf("the query has more than %d words; put a phrase in double quotes", maxWords)
	}
	if _, err := labels.Parse(q.Labels); err != nil {
		return q, fmt.Errorf("invalid label selector: %w", err)
	}
	return q, nil
}

// cutTerm returns the first term of text, without its quotes, and the rest.
func cutTerm(text string) (term, rest string, err error) {
	if !strings.HasPrefix(text, `"`) {
		if i := strings.IndexFunc(text, unicode.IsSpace); i >= 0 {
			return text[:i], text[i:], nil
		}
		return text, "", nil
	}
	quoted, err := strconv.QuotedPrefix(text)
	if err != nil {
		return "", "", errors.New(`a double quote is not closed; between quotes, write \" for a quote and \\ for a backslash`)
	}
	term, err = strconv.Unquote(quoted)
	return term, text[len(quoted):], err
}

func (q *Query) add(field, term string, isQuoted bool) error {
	switch {
	case term == "" && field != "":
		return fmt.Errorf("%s: needs a value right after the colon", field)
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
			namespace, inner = "", name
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
		return fmt.Errorf("the query has two values for %s: %q and %q", name, *field, value)
	}
	*field = cmp.Or(value, *field)
	return nil
}

// isSelector reports whether a bare term compares labels, as app=web does.
func isSelector(term string) bool {
	if !strings.Contains(term, "=") || strings.HasSuffix(term, "=") {
		return false
	}
	_, err := labels.Parse(term)
	return err == nil
}

// isObject reports whether a bare term begins with one of Kubernetes' own resources, as deployments/web does.
func isObject(term string) bool {
	kind, _, ok := strings.Cut(term, "/")
	if ok {
		_, ok = ownPath(kind)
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

// quote puts a term in quotes if it has a blank, a character that needs an escape, or one of special.
func quote(term, special string) string {
	if quoted := strconv.Quote(term); len(quoted) != len(term)+2 || strings.ContainsAny(term, " "+special) {
		return quoted
	}
	return term
}
