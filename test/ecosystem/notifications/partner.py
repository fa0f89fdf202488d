"""Creates a user, and a role that opens a bucket and queue for an external id. Prints options."""

import json
import sys

import boto3

session = boto3.Session("key", "secret", region_name="us-east-1")
iam, s3, sqs = (session.client(name, endpoint_url=sys.argv[1]) for name in ("iam", "s3", "sqs"))


def policy(**statement):
    return json.dumps({"Version": "2012-10-17", "Statement": [{"Effect": "Allow", **statement}]})


user = iam.create_user(UserName="workers")["User"]["Arn"]
may_assume = policy(Action="sts:AssumeRole", Resource="*")
iam.put_user_policy(UserName="workers", PolicyName="assume", PolicyDocument=may_assume)
key = iam.create_access_key(UserName="workers")["AccessKey"]
condition = {"StringEquals": {"sts:ExternalId": "team-7f3a"}}
trust = policy(Action="sts:AssumeRole", Principal={"AWS": user}, Condition=condition)
role = iam.create_role(RoleName="partner", AssumeRolePolicyDocument=trust)["Role"]["Arn"]
may_read = policy(Action=["s3:*", "sqs:*"], Resource="*")
iam.put_role_policy(RoleName="partner", PolicyName="read", PolicyDocument=may_read)
s3.create_bucket(Bucket="partner")
url = sqs.create_queue(QueueName="partner")["QueueUrl"]
sqs.send_message(QueueUrl=url, MessageBody="event")
keys = {"accessKey": key["AccessKeyId"], "secretKey": key["SecretAccessKey"]}
print(json.dumps({**keys, "roleArn": role, "sqsQueueUrl": url}))
