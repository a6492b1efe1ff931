package console

import (
	"cmp"
	"net/http"
	"net/url"
	"strings"

	"github.com/pebbledash/pebbledash/gateway/objects/search"
	"github.com/pebbledash/pebbledash/gateway/searchpb"
	"github.com/pebbledash/pebbledash/pkg/terminal"
)

type findPage struct {
	problem
	search.Query
	// Text holds the query terms for which the form has no dedicated field.
	Text  string
	Found *searchpb.FindResponse
	// Next is the URL of the next page, if there is one.
	Next    string
	Command string
}

// NarrowedURL returns a link to the same search, restricted to one resource or one namespace.
func (p *findPage) NarrowedURL(kind, namespace string) string {
	q := p.Query
	q.Kinds = cmp.Or(kind, q.Kinds)
	q.Namespace = cmp.Or(namespace, q.Namespace)
	return Path + "find?" + url.Values{"q": {q.String()}}.Encode()
}

// find builds the page of objects that match both the search box and the form's other fields.
func (c *console) find(r *http.Request) (string, any, error) {
	form := r.URL.Query()
	fields := search.Query{
		Kinds: strings.TrimSpace(form.Get("kind")), Namespace: strings.TrimSpace(form.Get("namespace")), Labels: strings.TrimSpace(form.Get("label")),
	}
	p := &findPage{Query: fields, Text: form.Get("q")}
	q, err := search.Parse(fields.String() + " " + p.Text)
	if err != nil {
		return "Find", p, p.capture(badRequest{err})
	}
	p.Query = q
	p.Text = search.Query{Name: q.Name, Words: q.Words}.String()
	p.Found, err = c.Find(r.Context(), callerOf(r), &searchpb.FindRequest{
		Query: q.String(), Limit: pageLength, After: []byte(form.Get("after")), Serializable: true, EtcdPrefix: string(c.prefix),
	})
	if err != nil {
		return "Find", p, p.capture(err)
	}
	if all := p.Found.Objects; p.Found.More {
		p.Next = Path + "find?" + url.Values{"q": {q.String()}, "after": {string(all[len(all)-1].Key)}}.Encode()
	}
	if text := q.String(); text != "" && !strings.HasPrefix(text, "-") {
		p.Command = terminal.ShellCommand("pebbledash find", c.withClientFlags(c.withPrefix(text)...)...)
	}
	return "Find", p, nil
}
