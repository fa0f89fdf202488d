"""Creates three buckets that notify one queue in different ways. Prints the queue's URL."""

import json
import sys

import boto3

session = boto3.Session("key", "secret", region_name="us-east-1")
s3, sqs, sns, events = (
    session.client(name, endpoint_url=sys.argv[1]) for name in ("s3", "sqs", "sns", "events")
)
url = sqs.create_queue(QueueName="weir", Attributes={"VisibilityTimeout": "2"})["QueueUrl"]
queue = sqs.get_queue_attributes(QueueUrl=url, AttributeNames=["All"])["Attributes"]["QueueArn"]
topic = sns.create_topic(Name="weir")["TopicArn"]
sns.subscribe(TopicArn=topic, Protocol="sqs", Endpoint=queue)
pattern = {"source": ["aws.s3"], "detail": {"bucket": {"name": ["eventbridge"]}}}
events.put_rule(Name="weir", EventPattern=json.dumps(pattern))
events.put_targets(Rule="weir", Targets=[{"Id": "weir", "Arn": queue}])
kinds = ["s3:ObjectCreated:*", "s3:ObjectRemoved:*"]
for bucket, targets in {
    "plain": {"QueueConfigurations": [{"QueueArn": queue, "Events": kinds}]},
    "sns": {"TopicConfigurations": [{"TopicArn": topic, "Events": kinds}]},
    "eventbridge": {"EventBridgeConfiguration": {}},
}.items():
    s3.create_bucket(Bucket=bucket)
    s3.put_bucket_notification_configuration(Bucket=bucket, NotificationConfiguration=targets)
print(url)
