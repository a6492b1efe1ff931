package historycmd

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/fields"
	"k8s.io/apimachinery/pkg/util/duration"

	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/display"
	"github.com/pebbledash/pebbledash/cmd/pebbledash/internal/cli/subcommand"
	"github.com/pebbledash/pebbledash/gateway/objects/search"
	"github.com/pebbledash/pebbledash/gateway/operators/v1alpha1"
	"github.com/pebbledash/pebbledash/gateway/searchpb"
	"github.com/pebbledash/pebbledash/pkg/bytesize"
	"github.com/pebbledash/pebbledash/storage/route"
)

// NewFind returns the "find" command.
func NewFind(environ []string) *cobra.Command {
	cmd := subcommand.New("find [QUERY]...", "Find objects by kind, namespace, name, label or text")
	cmd.Long = `Lists the current objects that match all parts of a query, as the console's search field does.

    pebbledash find nginx:1.27                  # text in a name or a value, in upper or lower case
    pebbledash find '"LOG_LEVEL=debug"'         # double quotes make a phrase, and never a label
    pebbledash find kind:deploy,sts app=web     # resources and labels
    pebbledash find name:web -n shop
    pebbledash find deployments/web             # short for kind:deployments name:web

It searches all namespaces unless you name one, and only the objects that you may read. The values of
Secrets are never searched. It fails if nothing matches.`
	var f historyFlags
	f.addForKeys(cmd, environ)
	flags := cmd.Flags()
	flags.Lookup("namespace").Usage = "Namespace. Empty for all."
	kinds := flags.String("kind", "", "Resource types to search, comma-separated and named as in kubectl, such as deploy,sts.")
	selector := selectorFlag(cmd)
	limit := flags.Int64("limit", search.DefaultLimit, fmt.Sprintf("Number of objects to list, at most %d.", search.MaxLimit))
	subcommand.AddWriteOutFlag(cmd, []string{subcommand.FormatTable, subcommand.FormatJSON}, func(cmd *cobra.Command, args []string, format string) error {
		q, err := search.Parse(search.Query{Kinds: *kinds, Namespace: f.namespace, Labels: *selector}.String() + " " + strings.Join(args, " "))
		switch {
		case err != nil:
			return subcommand.UsageError{Err: err}
		case q.String() == "":
			return subcommand.UsageError{Err: errors.New("a query is required, such as nginx, kind:pods or app=web")}
		case *limit < 1 || *limit > search.MaxLimit:
			return subcommand.UsageError{Err: fmt.Errorf("--limit must be between 1 and %d", search.MaxLimit)}
		}
		hr, err := f.connect(cmd, "", "")
		if err != nil {
			return err
		}
		defer hr.close()
		if f.etcdPrefix != "" { // Otherwise the member chooses.
			if f.prefix, err = f.askPrefix(hr, cmd.ErrOrStderr(), nil); err != nil {
				return err
			}
		}
		var found *searchpb.FindResponse
		if hr.kube != nil {
			found, err = hr.kube.find(hr.ctx, q, *limit)
		} else {
			found, err = findAtMember(hr, f.prefix, q, *limit)
		}
		if err != nil {
			return err
		}
		if err := display.Output(cmd, environ, func(out io.Writer) error { return writeFound(out, found.Objects, format) }); err != nil {
			return err
		}
		return summarize(cmd.ErrOrStderr(), found)
	})
	return cmd
}

func findAtMember(hr *historyReader, prefix route.Prefix, q search.Query, limit int64) (*searchpb.FindResponse, error) {
	found, err := searchpb.NewSearchClient(hr.conn).Find(hr.ctx, &searchpb.FindRequest{
		Query: q.String(), Limit: limit, Serializable: hr.serializable, EtcdPrefix: string(prefix),
	})
	switch status.Code(err) {
	case codes.Unimplemented:
		return nil, errors.New("the server does not support search, and is probably etcd; choose another one with --endpoints")
	case codes.NotFound, codes.InvalidArgument:
		return nil, errors.New(status.Convert(err).Message())
	default:
		return found, err
	}
}

// find runs a search through kube-apiserver.
func (k *kubeHistory) find(ctx context.Context, q search.Query, limit int64) (*searchpb.FindResponse, error) {
	options := metav1.ListOptions{FieldSelector: fields.OneTermEqualSelector(v1alpha1.FieldSearch, q.String()).String(), Limit: limit}
	list, err := k.list(ctx, q.Namespace, options)
	if err != nil {
		return nil, err
	}
	found := &searchpb.FindResponse{Count: int64(len(list.Items))}
	if list.RemainingItemCount != nil {
		found.Count += *list.RemainingItemCount
	}
	for i := range list.Items {
		v := &list.Items[i]
		o := &searchpb.Object{Resource: v.Resource, Namespace: v.Namespace, Name: v.ObjectName, Revision: v.Revision, Match: v.Change}
		o.Bytes, _ = strconv.ParseInt(v.Annotations[v1alpha1.BytesAnnotation], 10, 64)
		if !v.CreationTimestamp.IsZero() {
			o.Created = v.CreationTimestamp.UnixMilli()
		}
		found.Objects = append(found.Objects, o)
	}
	return found, nil
}

// foundJSON is one object of the JSON output. Programs parse the output, so do not rename or remove fields.
type foundJSON struct {
	Key       string    `json:"key,omitempty"`
	Resource  string    `json:"resource,omitempty"`
	Namespace string    `json:"namespace,omitempty"`
	Name      string    `json:"name,omitempty"`
	Bytes     int64     `json:"bytes"`
	Created   time.Time `json:"created,omitzero"`
	Revision  int64     `json:"revision"`
	Match     string    `json:"match,omitempty"`
}

func writeFound(out io.Writer, all []*searchpb.Object, format string) error {
	table := display.NewTableWriter(out)
	if format == subcommand.FormatTable && len(all) > 0 {
		table.Row("NAMESPACE", "OBJECT", "SIZE", "AGE", "MATCH")
	}
	for _, o := range all {
		var created time.Time
		age := "-"
		name := o.Resource + "/" + o.Name
		if o.Created != 0 {
			created = time.UnixMilli(o.Created).UTC()
			age = duration.HumanDuration(time.Since(created))
		}
		if o.Resource == "" {
			name = string(o.Key)
		}
		if format == subcommand.FormatTable {
			table.Row(textCell(o.Namespace), textCell(name), bytesize.Binary(o.Bytes), age, textCell(o.Match))
		} else if err := json.NewEncoder(out).Encode(foundJSON{string(o.Key), o.Resource, o.Namespace, o.Name, o.Bytes, created, o.Revision, o.Match}); err != nil {
			return err
		}
	}
	return table.Flush()
}

// summarize prints a note if some values were unreadable, and another if some matches are not shown. It fails if
// nothing matched or the search timed out.
func summarize(notes io.Writer, found *searchpb.FindResponse) error {
	if found.Unreadable > 0 {
		fmt.Fprintf(notes, "note: encrypted or damaged values that could not be searched: %d\n", found.Unreadable)
	}
	if shown := int64(len(found.Objects)); shown < found.Count {
		fmt.Fprintf(notes, "note: showing %d of %d matches; narrow the query, or raise --limit\n", shown, found.Count)
	}
	switch {
	case found.Incomplete:
		return errors.New("the search timed out, so there may be more matches; narrow it to a kind or a namespace")
	case found.Count == 0:
		return errors.New("nothing matches")
	}
	return nil
}
