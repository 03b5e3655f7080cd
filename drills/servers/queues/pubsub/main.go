// Serves Google's Pub/Sub fake, pstest, which speaks only gRPC, and translates REST requests for it.
//
// Usage: pubsub GRPC_ADDRESS REST_ADDRESS TOKEN
package main

import (
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"strings"

	"cloud.google.com/go/pubsub/v2/apiv1/pubsubpb"
	"cloud.google.com/go/pubsub/v2/pstest"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
)

func call(fake *pstest.Server, r *http.Request) (proto.Message, error) {
	if r.Header.Get("Authorization") != "Bearer "+os.Args[3] {
		return nil, status.Error(codes.Unauthenticated, "invalid authentication credentials")
	}
	topic, isPublish := strings.CutSuffix(strings.TrimPrefix(r.URL.Path, "/v1/"), ":publish")
	if !isPublish {
		return fake.GServer.GetTopic(r.Context(), &pubsubpb.GetTopicRequest{Topic: topic})
	}
	var request pubsubpb.PublishRequest
	body, err := io.ReadAll(r.Body)
	if err == nil {
		err = protojson.Unmarshal(body, &request)
	}
	if err != nil {
		return nil, status.Error(codes.InvalidArgument, err.Error())
	}
	request.Topic = topic
	return fake.GServer.Publish(r.Context(), &request)
}

func main() {
	fake := pstest.NewServerWithAddress(os.Args[1])
	statuses := map[codes.Code]int{codes.InvalidArgument: 400, codes.Unauthenticated: 401, codes.NotFound: 404}
	log.Fatal(http.ListenAndServe(os.Args[2], http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		reply, err := call(fake, r)
		if err == nil {
			fmt.Fprint(w, protojson.Format(reply))
			return
		}
		code, isKnown := statuses[status.Code(err)]
		if !isKnown {
			code = 500
		}
		w.WriteHeader(code)
		fmt.Fprintf(w, `{"error":{"code":%d,"message":%q}}`, code, status.Convert(err).Message())
	})))
}
