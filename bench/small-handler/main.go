// The program that a team with Kafka could write instead of running a node. It checks GitHub's signature, publishes the body
// with acks=all, and responds. `ankusa-bench dev pipeline --parts small-handler` measures it.
//
// Usage: small-handler BROKERS TOPIC SECRET
package main

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"os"
	"strings"

	"github.com/twmb/franz-go/pkg/kgo"
)

const bodyBytesMax = 8 << 20

type intake struct {
	producer *kgo.Client
	secret   []byte
}

func (in intake) isSigned(body []byte, header string) bool {
	signature, err := hex.DecodeString(strings.TrimPrefix(header, "sha256="))
	expected := hmac.New(sha256.New, in.secret)
	expected.Write(body)
	return err == nil && hmac.Equal(signature, expected.Sum(nil))
}

func (in intake) accept(request *http.Request) int {
	if request.ContentLength < 0 || request.ContentLength > bodyBytesMax {
		return http.StatusRequestEntityTooLarge
	}
	record := kgo.KeyStringRecord(request.Header.Get("X-GitHub-Delivery"), "")
	record.Value = make([]byte, request.ContentLength)
	if _, err := io.ReadFull(request.Body, record.Value); err != nil {
		return http.StatusBadRequest
	}
	if !in.isSigned(record.Value, request.Header.Get("X-Hub-Signature-256")) {
		return http.StatusUnauthorized
	}
	if in.producer.ProduceSync(request.Context(), record).FirstErr() != nil {
		return http.StatusServiceUnavailable
	}
	return http.StatusCreated
}

func (in intake) ServeHTTP(response http.ResponseWriter, request *http.Request) {
	response.WriteHeader(in.accept(request))
}

func main() {
	if len(os.Args) != 4 {
		log.Fatal("usage: small-handler BROKERS TOPIC SECRET")
	}
	// The client's defaults are acks=all and idempotent writes. A request waits for its record, so the client must not linger.
	producer, err := kgo.NewClient(
		kgo.SeedBrokers(strings.Split(os.Args[1], ",")...),
		kgo.DefaultProduceTopic(os.Args[2]),
		kgo.ProducerBatchCompression(kgo.Lz4Compression()),
		kgo.ProducerLinger(0),
	)
	if err != nil {
		log.Fatal(err)
	}
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		log.Fatal(err)
	}
	fmt.Println("listening", listener.Addr())
	log.Fatal(http.Serve(listener, intake{producer, []byte(os.Args[3])}))
}
